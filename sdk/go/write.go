package trex

import (
	"context"
	"crypto/rand"
	"errors"
	"net/http"
	"regexp"
	"time"
)

const repeatFor = 50 * time.Second // an agent may forget an Idempotency-Key after a minute

// Queries and renewals change no key. Their slots would only make Get wait in an outage.
var notAChange = regexp.MustCompile(`^/v1/(?:sql|leases/[^/]+/renew|locks|elections|health)\b`)

// write sends q so that it is applied at most once.
//
// Only the listener that got a write knows its Idempotency-Key, and a TCP address may be a balancer
// before several listeners. So a write that may have been applied is repeated only on a Unix socket.
func (c *Client) write(ctx context.Context, q request) reply {
	// net/http would itself repeat a request whose header is spelled "Idempotency-Key", and would
	// hide that the first attempt may have been applied.
	withKey := http.Header{"idempotency-key": {rand.Text()}}
	began := time.Now()
	var pending *listener // the listener that may have applied the write
	var r reply
	var last error // the last failure that ctx has not caused
	for tries := 1; ctx.Err() == nil && since(began) < repeatFor; tries++ {
		l := pending
		if l == nil {
			l = c.current.Load()
		}
		if q.header = nil; l.isUnix {
			q.header = withKey
		}
		if r = c.attempt(ctx, l, q, readJSON); !r.isTemporary() {
			// A rejection without a slot, such as 403, says nothing about an earlier attempt.
			if pending != nil && r.status != 200 && r.header.Get("X-TRex-Slot") == "" {
				break
			}
			if !notAChange.MatchString(q.path) {
				c.remember(r.slot())
			}
			return r
		}
		if ctx.Err() == nil {
			last = r.err
		}
		c.leave(l)
		if r.mayBeApplied() {
			pending = l
		}
		if pending != nil && !(l.isUnix && r.isWorthRepeating()) {
			break
		}
		c.backOff(ctx, tries, r, repeatFor-since(began))
	}
	switch {
	case pending != nil:
		unknown := ErrOutcomeUnknown.because("the write may have been applied, so read the state to find out: %v", r.err)
		return reply{err: errors.Join(unknown, ctx.Err())}
	case ctx.Err() != nil:
		return reply{err: givenUp(ctx, last)}
	}
	return reply{err: ErrUnavailable.because("the write was not applied, so you can repeat it: %v", r.err)}
}

// Only TRex promises that 503 means "not done". Some proxies send it after forwarding a request.
func (r reply) mayBeApplied() bool { return r.status >= 500 && (r.status != 503 || r.isForeign) }

// A listener says whether it can still learn an unknown outcome.
func (r reply) isWorthRepeating() bool {
	return !r.isForeign && (!r.has("outcome_unknown") || r.saysRetry(sameKey))
}

// since is like time.Since. The monotonic clock stops while the machine sleeps, and the wall clock
// can be set back, so the one that is further ahead counts.
func since(then time.Time) time.Duration { return max(time.Since(then), time.Since(then.Round(0))) }
