package trex

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"time"
)

// Fields describe a member. All are optional.
type Fields struct {
	Address string `json:"address,omitzero"`
	// Ring fails the registration unless the id belongs to this ring.
	Ring       string            `json:"ring,omitzero"`
	Zone       string            `json:"zone,omitzero"`
	Weight     int               `json:"weight,omitzero"`
	Attributes map[string]string `json:"attributes,omitzero"`
	// Strict gets the member no requests while it fails, even if most of its ring does. Use it for a primary.
	Strict bool `json:"strict,omitzero"`
	// Grace is how long the member stays in its ring, marked as down, after its lease has ended.
	Grace time.Duration `json:"-"`
}

// Check passes by returning nil. It should return when ctx is done, or the next call may overlap it.
type Check func(ctx context.Context) error

// ErrStandby is the result of a strict member's check that means a plain "no", of which no tool warns.
var ErrStandby = errors.New("standby")

// RegisterOptions are the options of [Client.Register].
type RegisterOptions struct {
	// TTL is the time from a server's death until it is out of service. Default: 10 s.
	TTL time.Duration
	// Interval is the pause between two checks, at most a sixth of TTL. Default: 1 s, or that sixth.
	Interval time.Duration
	// Timeout fails a longer check. It is at most a sixth of TTL. Default: 1.25 s, or that sixth.
	Timeout time.Duration
	// Failures is the number of failed checks in a row after which the member is failing. Default: 3.
	Failures int
	// Linger is how long to keep serving after the member is out of service. Default: 3 s.
	Linger *time.Duration
}

func (o RegisterOptions) withDefaults() (_ RegisterOptions, err error) {
	if o.TTL, err = leaseTime(o.TTL); err != nil {
		return o, err
	}
	// A check and the pause after it delay the next report, which also renews the lease.
	sixth := o.TTL / 6
	o.Interval = cmp.Or(o.Interval, min(time.Second, sixth))
	o.Timeout = cmp.Or(o.Timeout, min(1250*time.Millisecond, sixth))
	o.Failures, o.Linger = cmp.Or(o.Failures, 3), cmp.Or(o.Linger, new(3*time.Second))
	if min(o.Interval, o.Timeout) < time.Millisecond || max(o.Interval, o.Timeout) > sixth {
		return o, ErrInvalid.because("Interval and Timeout must be from 1ms to a sixth of TTL (%v), not %v and %v", sixth, o.Interval, o.Timeout)
	}
	if o.Failures < 0 || *o.Linger < 0 {
		return o, ErrInvalid.because("Failures and Linger must be at least 0, not %d and %v", o.Failures, *o.Linger)
	}
	return o, nil
}

// Register keeps the member id registered and reports its health, also after a lost lease. While
// another process has the id, it waits. A nil check always passes.
//
// When ctx is done, it takes the member out of service, and returns nil once the server can stop. It
// returns [ErrNotFound] if an operator removes the member.
func (c *Client) Register(ctx context.Context, id string, fields Fields, check Check, options *RegisterOptions) error {
	texts := slices.AppendSeq([]string{fields.Address, fields.Ring, fields.Zone}, maps.Keys(fields.Attributes))
	o, err := orZero(options).withDefaults()
	if err = cmp.Or(err, checkText("field", slices.AppendSeq(texts, maps.Values(fields.Attributes))...)); err != nil {
		return err
	}
	err = c.withLeases(ctx, o.TTL, func(lease int64) error {
		m := member{c, id, lease, fields, check, o}
		if err := m.join(ctx); err != nil {
			return err
		}
		err := m.keepReporting(ctx)
		if ctx.Err() != nil {
			c.farewell(ctx, o.TTL, m.put("health", object{"status": "stopped"}))
			time.Sleep(*o.Linger) // routers need a moment to learn of it
		}
		return err
	})
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// member is a registration on one lease.
type member struct {
	client *Client
	id     string
	lease  int64
	fields Fields
	check  Check
	RegisterOptions
}

func (m member) put(route string, body any) request {
	path := fmt.Sprintf("/v1/%s/%s?lease=%d", route, url.PathEscape(m.id), m.lease)
	return request{method: "PUT", path: path, body: body, silence: m.TTL / 4, maxPause: shortPause}
}

// join registers, as soon as no other process has the id.
func (m member) join(ctx context.Context) error {
	body := struct {
		Fields
		GraceMs int64 `json:"grace_ms,omitzero"`
	}{m.fields, m.fields.Grace.Milliseconds()}
	for isFirst := true; ; isFirst = false {
		switch r := m.client.repeat(ctx, m.put("registrations", body)); {
		case r.has("lease_not_found"):
			return errLeaseEnded
		case !r.has("exists"):
			return r.err
		case isFirst:
			m.client.warn("waiting for the id", "why", r.err)
		}
		sleep(ctx, m.Interval)
	}
}

// keepReporting reports each change at once, and otherwise often enough for the lease.
func (m member) keepReporting(ctx context.Context) error {
	failed := m.Failures // a member is down until its first pass
	var reported string
	var due time.Time
	for ; ctx.Err() == nil; sleep(ctx, m.Interval) {
		report, status := object{}, "passing"
		err := m.runCheck(ctx)
		if failed++; err == nil {
			failed = 0
		} else if !m.fields.Strict || !errors.Is(err, ErrStandby) {
			// TRex keeps 200 characters, and rejects a report that is far too long.
			report["error"] = fmt.Sprintf("%.200s", err.Error())
		}
		if failed >= m.Failures {
			status = "failing"
		}
		if status == reported && time.Now().Before(due) {
			continue
		}
		report["status"], reported, due = status, status, time.Now().Add(m.TTL/3)
		if r := m.client.repeat(ctx, m.put("health", report)); r.has("lease_not_found") || r.has("not_held") {
			return errLeaseEnded
		} else if r.err != nil {
			return r.err
		}
	}
	return ctx.Err()
}

func (m member) runCheck(ctx context.Context) error {
	if m.check == nil {
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, m.Timeout, fmt.Errorf("no result within %d ms", m.Timeout.Milliseconds()))
	defer cancel()
	result := make(chan error, 1)
	go func() { result <- m.check(ctx) }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
