// Attempts to connect that run side by side, as in src/trex_paxos/client/driver/dialer.py.

package main

import "math"

type way int

const (
	direct way = iota
	relayed
	silent // on the connection that has just fallen silent (FL1)
)

type attempt struct {
	scope
	voter          int
	way            way
	began, againAt float64
	link           *link // nil if the attempt has failed
	status         reply
}

// A greeting returns a connection and the voter's status, or nil twice.
type greeting func(s *scope, voter int) (*link, reply)

func (d *driver) drop(a *attempt) {
	if a.link != nil {
		d.keepIfWanted(a.link)
	}
}

// dial returns the first attempt that ends, at any voter, or a failed one after the silence.
func (d *driver) dial(voter int) *attempt {
	if len(d.ended) == 0 {
		d.begin(voter, direct, d.greetAgain)
		d.pauseSearch(usualSilence)
	}
	if len(d.ended) == 0 {
		return &attempt{voter: voter}
	}
	first := d.ended[0]
	d.ended = d.ended[1:]
	return first
}

// pauseSearch ends early when an attempt does.
func (d *driver) pauseSearch(pause float64) {
	before := d.deadEnds
	d.until(now()+pause, func() bool { return len(d.ended) > 0 || d.deadEnds > before })
}

func (d *driver) attempts(voter int, by way) []*attempt {
	return only(d.running, func(a *attempt) bool { return a.voter == voter && a.way == by })
}

func (d *driver) begin(voter int, by way, greet greeting) {
	waited := 0.0
	if same := d.attempts(voter, by); len(same) > 0 {
		if now() < same[len(same)-1].againAt && by != silent {
			return
		}
		for _, surplus := range same[1:] {
			surplus.isCancelled = true
		}
		waited = now() - same[0].began
	}
	pause := math.Min(math.Max(waited, 4*usualSilence), 8*usualSilence)
	a := &attempt{voter: voter, way: by, began: now(), againAt: now() + jittered(pause)}
	d.running = append(d.running, a)
	go d.do(func() { d.attempt(a, greet) })
}

func (d *driver) attempt(a *attempt, greet greeting) {
	a.link, a.status = greet(&a.scope, a.voter)
	d.running = without(d.running, a)
	switch {
	case a.isCancelled:
		d.drop(a)
	case a.link == nil && a.way != direct:
		d.deadEnds++
	default:
		d.ended = append(d.ended, a)
		isTaken := func() bool { return !has(d.ended, func(each *attempt) bool { return each == a }) }
		if !d.until(now()+usualSilence, isTaken) { // the status is too old then
			d.ended = without(d.ended, a)
			d.drop(a)
		}
	}
}

func (d *driver) cancelAttempts() {
	for _, each := range d.running {
		each.isCancelled = true
	}
	for _, each := range d.ended {
		d.drop(each)
	}
	d.ended = nil
}
