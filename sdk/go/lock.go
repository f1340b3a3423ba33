package trex

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"sync"
	"time"
)

const (
	checkEvery     = 250 * time.Millisecond // timers stand still while the machine sleeps, so none may be long
	firstReplyTime = 2 * time.Second        // however short the wait, a free lock should be acquired
)

// LockOptions are the options of [Client.Lock] and [Client.Elect].
type LockOptions struct {
	// TTL is the time from a holder's death until the lock is free. Default: 10 s.
	TTL time.Duration
	// Wait ends the wait with [ErrTimeout] after this time. It never ends the work. The cluster always
	// gets 2 s for its first response, so 0 acquires a lock only if it is free. Default: no limit.
	Wait *time.Duration
}

// Work runs under a lock. It must stop as soon as ctx is done, which means that the lock is lost or
// the caller's context is done. The lock is renewed until the work has returned.
type Work func(ctx context.Context, lock *Held) error

// Lock waits for the lock, calls work, releases the lock, and returns the work's error. If the lock
// was lost meanwhile, the error is [ErrLost], and also wraps the work's error.
func (c *Client) Lock(ctx context.Context, name string, work Work, options *LockOptions) error {
	return c.hold(ctx, "locks", name, "", work, orZero(options))
}

// Elect is like [Client.Lock], for the lead in an election. Others read value with [Client.Leader].
// It must be UTF-8.
func (c *Client) Elect(ctx context.Context, name, value string, work Work, options *LockOptions) error {
	if err := checkText("value", value); err != nil {
		return err
	}
	return c.hold(ctx, "elections", name, value, work, orZero(options))
}

func (c *Client) hold(ctx context.Context, route, name, value string, work Work, o LockOptions) error {
	ttl, err := leaseTime(o.TTL)
	if err != nil {
		return err
	}
	if orZero(o.Wait) < 0 {
		return ErrInvalid.because("Wait must be at least 0, not %v", *o.Wait)
	}
	waiting, endWait := context.WithCancelCause(ctx)
	defer endWait(nil)
	timeout := ErrTimeout.because("%s was not acquired within %v", name, orZero(o.Wait))
	began, timer := time.Now(), time.AfterFunc(time.Hour, func() { endWait(timeout) })
	timer.Stop()
	defer timer.Stop()
	limit := func(atLeast time.Duration) {
		if o.Wait != nil {
			timer.Reset(max(*o.Wait, atLeast) - time.Since(began))
		}
	}
	limit(firstReplyTime)
	// If others are ahead, the lock is not free for this call.
	leave := c.lines.join(waiting, route+"/"+name, func() { limit(0) })
	defer leave()
	hasWorked := false
	err = c.withLeases(waiting, ttl, func(lease int64) error {
		path := fmt.Sprintf("/v1/%s/%s?lease=%d", route, url.PathEscape(name), lease)
		// A longer pause than a third of the lease's time would risk the place in the queue.
		q := request{method: "PUT", path: path, body: object{"value": value}, silence: ttl / 2, maxPause: ttl / 3}
		first, err := c.turn(waiting, q, func() { limit(0) })
		if err != nil {
			return err
		}
		timer.Stop()
		leave() // not after the work, which may hang although the lock is lost
		hasWorked = true
		c.remember(first.Token) // a token is the slot of its grant
		q.silence, q.maxPause = ttl/6, shortPause
		lock := &Held{Token: first.Token, Lease: lease, last: first}
		return lock.during(ctx, name, work, func(ctx context.Context, last grant) grant {
			sleep(ctx, ttl/3-time.Since(last.sent))
			next, _ := grantOf(c.repeat(ctx, q)) // after an error, it has no token
			return next
		})
	})
	if !hasWorked && errors.Is(err, context.Canceled) && context.Cause(waiting) == error(timeout) {
		return timeout
	}
	return err
}

// grant is a reply that says that we hold the lock.
type grant struct {
	Token   int64
	ValidMs int64 `json:"valid_ms"`
	sent    time.Time
}

func grantOf(r reply) (grant, error) {
	g := grant{sent: r.sent}
	err := r.decode(&g)
	return g, err
}

func (g grant) valid() time.Duration { return time.Duration(g.ValidMs) * time.Millisecond }

// left is how much longer the grant can be relied on.
func (g grant) left() time.Duration { return g.valid() - since(g.sent) }

// turn waits for a grant that has enough time left to renew it.
func (c *Client) turn(ctx context.Context, q request, isQueued func()) (grant, error) {
	for blocking := q.path + "&block=true"; ; q.path = blocking {
		r := c.repeat(ctx, q)
		switch g, err := grantOf(r); {
		case r.has("lease_not_found"):
			return g, errLeaseEnded
		case r.has("waiting"):
			isQueued()
		case err != nil || g.left() > g.valid()/2:
			return g, err
		}
	}
}

// Held is a lock that has been acquired.
type Held struct {
	// Token is the fencing token, which is larger than that of every earlier holder.
	Token int64
	// Lease is the lock's lease, for use as a condition of a transaction.
	Lease int64

	mutex sync.Mutex
	last  grant // zero once the lock is lost or released
}

// FakeHeld returns a lock for testing a [Work] without a cluster. It is valid until you call lose. It has
// no lease, so a real cluster rejects it in IfHeld.
func FakeHeld(token int64) (lock *Held, lose func()) {
	const century = 100 * 365 * 24 * time.Hour
	lock = &Held{Token: token, last: grant{token, century.Milliseconds(), time.Now()}}
	return lock, func() { lock.extend(grant{}) }
}

// Valid reports whether the lock is certainly still held. Call it before each step. It sends no request.
func (h *Held) Valid() bool { return h.current().left() > 0 }

// current is the last grant, or zero if that has run out. The lock is then lost permanently.
func (h *Held) current() grant {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	if h.last.left() <= 0 {
		h.last = grant{}
	}
	return h.last
}

// extend takes the outcome of a renewal. Anything but the same token in time loses the lock.
func (h *Held) extend(next grant) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	if h.last.left() <= 0 || next.Token != h.Token {
		next = grant{}
	}
	h.last = next
}

// during calls work, and meanwhile keeps calling renew.
func (h *Held) during(ctx context.Context, name string, work Work, renew func(context.Context, grant) grant) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	lost := ErrLost.because("%s may belong to another client now. Stop the work", name)
	working, stopWork := context.WithCancelCause(ctx)
	keeping, stopKeeping := context.WithCancel(context.WithoutCancel(ctx))
	lose := func() { h.extend(grant{}); stopKeeping(); stopWork(lost) }
	var keepers sync.WaitGroup
	defer keepers.Wait()
	defer lose() // before the lease is deleted, and another client gets the lock
	keepers.Go(func() {
		defer lose()
		for h.Valid() {
			sleep(keeping, min(checkEvery, h.current().left()))
		}
	})
	keepers.Go(func() {
		defer lose()
		for h.Valid() {
			h.extend(renew(keeping, h.current()))
		}
	})
	switch err := work(working, h); {
	case h.Valid():
		return err
	case err == nil || err == context.Canceled || err == error(lost):
		return lost
	default:
		return &lostDuring{lost, err}
	}
}

// lostDuring is a lost lock with the error of its work. It never matches [context.Canceled], because
// the loss has cancelled the work, and a caller would take that for its own shutdown.
type lostDuring struct{ lost, work error }

func (e *lostDuring) Error() string { return e.lost.Error() + "\n" + e.work.Error() }
func (e *lostDuring) As(target any) bool {
	return errors.As(e.lost, target) || errors.As(e.work, target)
}
func (e *lostDuring) Is(target error) bool {
	return target != context.Canceled && (errors.Is(e.lost, target) || errors.Is(e.work, target))
}
