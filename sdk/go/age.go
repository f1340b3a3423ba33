package trex

import (
	"context"
	"math"
	"net/url"
	"time"
)

// UnknownAge stands for an infinite age, which exceeds every threshold.
const UnknownAge time.Duration = math.MaxInt64

// Age returns how far out of date the listener's data may be. It sends one request, and returns
// [UnknownAge] if that fails or the listener does not know.
//
// Use it for alerts, and not for a readiness probe, which would take every server out of service during
// an outage of the voters.
func (c *Client) Age(ctx context.Context) time.Duration {
	l := c.current.Load()
	// Any caller may list the rings, and the response is short.
	r := c.attempt(ctx, l, reading("/v1/rings", url.Values{}, true), readJSON)
	if r.isTemporary() {
		c.leave(l)
	}
	return ageSince(r.currentAt())
}

// Age returns how far out of date the ring may be, or [UnknownAge]. It sends no request. It grows until
// [Client.Follow] confirms the ring, and stays below 10 s while all is well. See also [Client.Age].
func (r *Ring) Age() time.Duration { return ageSince(r.currentAt.Load()) }

// confirm takes note of a reply that has this ring.
func (r *Ring) confirm(by reply) {
	if at := by.currentAt(); ageSince(at) < r.Age() {
		r.currentAt.Store(at)
	}
}

// currentAt is a time up to which the reply has all writes, or nil if that is unknown.
func (r reply) currentAt() *time.Time {
	age, err := time.ParseDuration(r.header.Get("X-TRex-Age") + "s")
	if r.status != 200 || err != nil {
		return nil
	}
	return new(r.received.Add(-age))
}

func ageSince(currentAt *time.Time) time.Duration {
	if currentAt == nil {
		return UnknownAge
	}
	return since(*currentAt)
}
