package trex

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"
)

const farewellTime = 2 * time.Second

// errLeaseEnded tells withLeases to begin again.
var errLeaseEnded = errors.New("the lease has ended")

func leaseTime(ttl time.Duration) (time.Duration, error) {
	if ttl = cmp.Or(ttl, 10*time.Second); ttl < 100*time.Millisecond || ttl > 24*time.Hour {
		return 0, ErrInvalid.because("TTL must be from 100ms to 24h, not %v", ttl)
	}
	return ttl, nil
}

// withLeases calls use with a new lease, and deletes the lease afterwards. It does that again while
// use returns errLeaseEnded. use must renew the lease.
func (c *Client) withLeases(ctx context.Context, ttl time.Duration, use func(lease int64) error) error {
	once := func() error {
		// A repeated grant may leave an unused lease behind, which expires.
		grant := request{method: "POST", path: "/v1/leases", body: object{"ttl_ms": ttl.Milliseconds()}, silence: ttl / 2}
		var granted struct{ Lease int64 }
		if err := c.repeat(ctx, grant).decode(&granted); err != nil {
			return err
		}
		defer c.farewell(ctx, ttl, request{method: "DELETE", path: fmt.Sprint("/v1/leases/", granted.Lease)})
		return use(granted.Lease)
	}
	for {
		if err := once(); err != errLeaseEnded {
			return err
		}
	}
}

// farewell sends a request that the lease's expiry makes unnecessary, and ignores a failure. It tries
// for the lease's time, but for only 2 s after ctx is done, so that a program can exit during an outage.
func (c *Client) farewell(ctx context.Context, ttl time.Duration, q request) {
	trying, giveUp := context.WithTimeout(context.WithoutCancel(ctx), ttl)
	defer giveUp()
	defer context.AfterFunc(ctx, func() { sleep(trying, farewellTime); giveUp() })()
	q.silence, q.maxPause = ttl/4, shortPause
	if ctx.Err() != nil { // a silent listener must leave time for the next one
		q.silence = min(q.silence, farewellTime/2)
	}
	c.repeat(trying, q)
}
