// A member with a grace time and its lease, as in src/trex_paxos/client/holding/holder.py and leases.py.

package main

import (
	"bytes"
	"math"
	"strconv"
)

const (
	txnDoneTag = 62
	expiry     = 2.0 // what the leader may need to end a lease, beyond its time to live
)

type lease struct {
	id       int
	asked    float64 // when the last successful grant or renewal was asked for
	hasEnded bool
}

func (l *lease) renewAt() float64   { return l.asked + plan.TTL/3 }
func (l *lease) sureUntil() float64 { return l.asked + plan.TTL*5/6 }

type holder struct {
	*driver
	lease    *lease // nil while none is kept
	isJoined bool

	// The lease of the process before, and when it should have ended.
	awaited      int
	awaitedUntil float64

	// Since the last order "take".
	hasLapsed, hasEnded bool
	gap                 float64
}

func (h *holder) start(firstVoter int) {
	go h.do(func() { h.visit(firstVoter) })
	go h.do(func() {
		for {
			h.persist(h.holdOnNewLease)
		}
	})
}

// persist repeats an attempt, which returns false if one of its calls has timed out.
func (h *holder) persist(attempt func() bool) {
	for pause := 0.02; !attempt(); pause = math.Min(2*pause, 2) {
		h.sleep(jittered(pause))
	}
}

func (h *holder) holdOnNewLease() bool {
	asked := now()
	granted := h.submit(plan.Texts["grant"])
	if granted == nil {
		return false
	}
	l := &lease{id: granted.body()[1].number, asked: asked}
	if now() >= l.renewAt() {
		h.renew(l, plan.TTL)
	}
	h.lease = l
	go h.do(func() { h.keepAlive(l) })
	for !l.hasEnded {
		h.persist(func() bool { return h.step(l) })
	}
	h.lease, h.isJoined = nil, false
	return true
}

func (h *holder) keepAlive(l *lease) {
	for due := l.renewAt(); !h.until(due, func() bool { return l.hasEnded }); {
		before := *l
		wait := plan.TTL / 3
		if h.isLarge() { // FL3
			wait *= 2
		}
		if h.renew(l, wait) {
			h.renewals++
			due = l.renewAt()
		} else {
			due = now() + jittered(math.Min(math.Max(plan.TTL/12, now()-l.sureUntil()), plan.TTL/3))
		}
		h.gap = math.Max(h.gap, now()-before.asked)
		h.hasLapsed = h.hasLapsed || now() >= before.sureUntil()
	}
}

func (h *holder) renew(l *lease, wait float64) (isAnswered bool) {
	asked := now()
	got := h.call(wait, renewTag, message{l.id})
	switch {
	case got == nil:
		return false
	case len(got.body()) == 0:
		h.noteEnd(l)
	default:
		l.asked = asked
	}
	return true
}

func (h *holder) noteEnd(l *lease) { l.hasEnded, h.hasEnded, h.hasLapsed = true, true, true }

// text returns a command or a question about this holder's member and that lease.
func (h *holder) text(name string, lease int) []byte {
	text := bytes.ReplaceAll(plan.Texts[name], pack(plan.AnyMember), pack(h.Name))
	text = bytes.ReplaceAll(text, pack(strconv.Itoa(plan.AnyLease)), pack(strconv.Itoa(lease)))
	return bytes.ReplaceAll(text, pack(plan.AnyLease), pack(lease))
}

func (h *holder) query(name string, lease int) reply {
	return h.call(usualDeadline, queryTag, h.text(name, lease), true)
}

// memberIn returns a member's version, and the lease that its marks name. 0 stands for none.
func memberIn(answer reply) (version, lease int) {
	const attributesAt, updatedSlotAt = 6, 10
	member := answer.body()
	if len(member) == 0 {
		return 0, 0
	}
	for marks := unpack(member[attributesAt].text); len(marks) > 0; marks = marks[2:] {
		if string(marks[0].text) == "trex.lease" {
			lease = must(strconv.Atoi(string(marks[1].text)))
		}
	}
	return member[updatedSlotAt].number, lease
}

// step reads the member, and makes one write, or waits for a reason to read again.
func (h *holder) step(l *lease) bool {
	found := h.query("member", 0)
	if found == nil {
		return false
	}
	version, named := memberIn(found)
	if named == l.id {
		h.isJoined = true
		h.watch(l, never, h.add(awaitTag, "member", h.Name, version))
		return true
	}
	own := h.query("lease", l.id)
	if own == nil {
		return false
	}
	if len(own.body()) == 0 {
		h.noteEnd(l)
		return true
	}
	if named != 0 { // a killed process has left the member behind
		other := h.query("lease", named)
		if other == nil {
			return false
		}
		if len(other.body()) > 0 {
			h.waitForID(l, version, named)
			return true
		}
	}
	if version == 0 {
		return h.write("join", l)
	}
	return h.write("update", l)
}

// waitForID wakes once to see whether the other lease has outlived its time, and then waits on.
func (h *holder) waitForID(l *lease, version, other int) {
	if h.awaited != other {
		h.awaited, h.awaitedUntil = other, now()+plan.TTL+expiry
	} else if now() >= h.awaitedUntil {
		h.awaitedUntil = never
	}
	member := h.add(awaitTag, "member", h.Name, version)
	h.watch(l, h.awaitedUntil, member, h.add(awaitTag, "lease", strconv.Itoa(other), other))
}

func (h *holder) watch(l *lease, deadline float64, watches ...*request) {
	h.until(deadline, func() bool {
		return l.hasEnded || has(watches, func(r *request) bool { return r.reply != nil })
	})
	for _, each := range watches {
		h.withdraw(each)
	}
}

func (h *holder) write(name string, l *lease) bool {
	got := h.submit(h.text(name, l.id))
	if got == nil {
		return false
	}
	result := got.body()
	h.isJoined = result[0].number == txnDoneTag && result[2].number != 0
	if !h.isJoined { // the lease has ended, or a write that had timed out was applied after all
		h.events["rejected"]++
	}
	return true
}
