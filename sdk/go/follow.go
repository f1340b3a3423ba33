package trex

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"net/url"
	"time"
)

// Only a response confirms a ring. A listener's own age is up to 2 s, and the sum must stay below 10 s.
const followWait = "5s"

// FollowOptions are the options of [Client.Follow].
type FollowOptions struct {
	// Stale is as in [GetOptions].
	Stale bool
}

// Follow yields the ring with this name, and again after each change. An empty name means "default".
// While no listener responds, it yields nothing, and the last ring continues to pick.
//
// It ends without an error when ctx is done, and with one if it is rejected permanently, such as
// [ErrNotFound] for a ring that does not exist.
func (c *Client) Follow(ctx context.Context, name string, options *FollowOptions) iter.Seq2[*Ring, error] {
	stale := orZero(options).Stale
	return func(yield func(*Ring, error) bool) {
		ring, known := new(Ring), ringAnswer{}
		for {
			// The response comes as soon as the ring has changed after that slot, or else after the wait.
			query := url.Values{"ring": {cmp.Or(name, "default")}, "after": {fmt.Sprint(known.Slot)}, "wait": {followWait}}
			r := c.repeat(ctx, request{method: "GET", path: withQuery("/v1/ring/members", query, stale), silence: 10 * time.Second})
			var answer ringAnswer
			var members []sentMember
			err := r.decode(&answer)
			isSame := answer.TokensPerWeight == known.TokensPerWeight && bytes.Equal(answer.Members, known.Members)
			if err == nil && !isSame {
				err = json.Unmarshal(answer.Members, &members)
			}
			switch known = answer; {
			case ctx.Err() != nil:
				return
			case err != nil:
				yield(nil, err)
				return
			case !isSame:
				ring = newRing(answer.Slot, members, answer.TokensPerWeight, ring)
			}
			if ring.confirm(r); !isSame && !yield(ring, nil) {
				return
			}
		}
	}
}

type ringAnswer struct {
	Slot            int64           `json:"as_of"`
	TokensPerWeight int             `json:"tokens_per_weight"`
	Members         json.RawMessage // decoded only if it has changed
}
