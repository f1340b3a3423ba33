package trex

// Routes keys as Python's pick does. The formula is in ../README.md.

import (
	"cmp"
	"encoding/binary"
	"iter"
	"slices"
	"sort"
	"strconv"
	"sync/atomic"
	"time"
)

// Member is a member of a ring, in any state.
type Member struct {
	ID, Address, Zone string
	Weight            int
	// State is "up", "down", "joining" or "draining".
	State string
	// Why says why the member is not up, such as "failing" or "drained".
	Why string
	// Serves is true if the member gets requests.
	Serves     bool
	Attributes map[string]string
}

// Ring is one ring at one slot, as [Client.Follow] yields it. It picks without a request, and is safe
// for concurrent use. Its members never change, so do not modify them.
type Ring struct {
	Slot int64
	// Members has all members by their ids.
	Members map[string]Member

	owners  []owner // ascending by id
	tokens  []token // ascending
	serving int     // how many of the owners serve
	up      int     // how many of those are up

	currentAt atomic.Pointer[time.Time]
}

// owner is a member that has tokens.
type owner struct {
	Picked
	serves   bool
	explicit []string // its tokens, or nil if they are derived from its id
	count    int      // the number of derived tokens
}

type token struct {
	value uint64
	owner int // an index into owners, so it orders equal values by id
}

func (t token) compare(other token) int {
	if t.value != other.value {
		return cmp.Compare(t.value, other.value)
	}
	return t.owner - other.owner
}

// sentMember is a member as /v1/ring/members sends it.
type sentMember struct {
	Member
	Tokens []string
}

// newRing builds a ring. The earlier one only saves time, and may be empty.
func newRing(slot int64, members []sentMember, tokensPerWeight int, earlier *Ring) *Ring {
	r := &Ring{Slot: slot, Members: make(map[string]Member, len(members))}
	for _, m := range members {
		r.Members[m.ID] = m.Member
		if m.State != "up" && m.State != "down" {
			continue
		}
		picked := Picked{ID: m.ID, Address: m.Address, Zone: m.Zone, SurelyServes: m.State == "up"}
		r.owners = append(r.owners, owner{picked, m.Serves, m.Tokens, m.Weight * tokensPerWeight})
		if m.Serves {
			r.serving++
			if picked.SurelyServes {
				r.up++
			}
		}
	}
	slices.SortFunc(r.owners, func(one, other owner) int { return cmp.Compare(one.ID, other.ID) })
	r.tokens = sortedTokens(r.owners, earlier)
	return r
}

// sortedTokens returns the tokens of owners. 2,000 members have 768,000, and to hash and sort them all
// would delay each change. So those of members that keep their place come from the earlier ring.
func sortedTokens(owners []owner, earlier *Ring) []token {
	var added []token
	newIndex := slices.Repeat([]int{-1}, len(earlier.owners))
	for index, o := range owners {
		old, isKnown := sort.Find(len(earlier.owners), func(at int) int { return cmp.Compare(o.ID, earlier.owners[at].ID) })
		if isKnown && o.count == earlier.owners[old].count && slices.Equal(o.explicit, earlier.owners[old].explicit) {
			newIndex[old] = index
		} else {
			added = o.appendTokens(added, index)
		}
	}
	if len(owners) == len(earlier.owners) && !slices.Contains(newIndex, -1) {
		return earlier.tokens
	}
	slices.SortFunc(added, token.compare)
	merged := make([]token, 0, len(earlier.tokens)+len(added))
	for _, kept := range earlier.tokens {
		if kept.owner = newIndex[kept.owner]; kept.owner < 0 {
			continue
		}
		for len(added) > 0 && added[0].compare(kept) < 0 {
			merged, added = append(merged, added[0]), added[1:]
		}
		merged = append(merged, kept)
	}
	return append(merged, added...)
}

func (o owner) appendTokens(tokens []token, index int) []token {
	for _, text := range o.explicit {
		value, _ := strconv.ParseUint(text, 10, 64)
		tokens = append(tokens, token{value, index})
	}
	for done := 0; o.explicit == nil && done < o.count; done += 8 {
		values := tokensOf("trex member token\x00" + o.ID + "\x00" + string(binary.BigEndian.AppendUint32(nil, uint32(done/8))))
		for _, value := range values[:min(8, o.count-done)] {
			tokens = append(tokens, token{value, index})
		}
	}
	return tokens
}

// Pick returns the member to send a request for key to, or nil if no member serves.
func (r *Ring) Pick(key string) *Picked {
	if picks := r.Picks(key, 1); len(picks) > 0 {
		return &picks[0]
	}
	return nil
}

// Picks returns up to count members: that of [Ring.Pick], and then the choices for a retry.
func (r *Ring) Picks(key string, count int) []Picked {
	if count = min(count, r.serving); count < 1 {
		return nil
	}
	value := tokensOf("trex key\x00" + key)[0]
	start := sort.Search(len(r.tokens), func(at int) bool { return r.tokens[at].value >= value })
	picks := make([]Picked, 0, count)
	// add takes members that serve and fit, until there are enough picks.
	add := func(enough int, fits func(*owner) bool) {
		for o := range r.clockwise(start) {
			if len(picks) >= min(enough, count) {
				return
			}
			if o.serves && fits(o) && !slices.ContainsFunc(picks, func(p Picked) bool { return p.ID == o.ID }) {
				picked := o.Picked
				picked.StandsIn = o != &r.owners[r.tokens[start%len(r.tokens)].owner]
				picks = append(picks, picked)
			}
		}
	}
	anyone := func(*owner) bool { return true }
	add(1, anyone)
	// A retry prefers members that are up, because the first try may have failed at one that is down.
	enough := r.up
	if !picks[0].SurelyServes {
		enough++
	}
	add(enough, func(o *owner) bool { return o.SurelyServes })
	add(count, anyone)
	return picks
}

// clockwise yields the owner of each token, once around the ring from the index start.
func (r *Ring) clockwise(start int) iter.Seq[*owner] {
	return func(yield func(*owner) bool) {
		for step := range r.tokens {
			if !yield(&r.owners[r.tokens[(start+step)%len(r.tokens)].owner]) {
				return
			}
		}
	}
}
