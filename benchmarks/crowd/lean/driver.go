// The calls of a client, as in src/trex_paxos/client/driver/driver.py and pipeline.py.

package main

import "math"

const (
	usualDeadline = 5.0
	usualSilence  = 1.0
	lookEvery     = 10.0
	pauseMin      = 0.01
	pauseMax      = 0.2

	commandKind = 1
	openKind    = 2

	expiredOutcome = 2
)

func grown(pause, factor float64) float64 {
	if pause < pauseMax {
		return math.Min(pauseMax, pause*factor)
	}
	return math.Min(1, pause*1.1)
}

type request struct {
	tag      int
	fields   message // those after the id
	id       int     // on the current connection; 0 if it is not in flight
	isUrgent bool
	reply    reply
}

func (r *request) isWatch() bool { return r.tag == awaitTag }

type driver struct {
	loop
	machine
	search
	spares
	fleet
	events   map[string]int
	lastID   int
	requests []*request        // all that are unanswered, the oldest first
	leader   *leaderConnection // nil during a search
	lookAt   float64           // when the next status request is due
	opening  *request          // of the session
	sequence int
}

func newDriver(m machine) *driver {
	return &driver{
		machine: m,
		search:  newSearch(),
		spares:  spares{kept: map[int]*link{}, openings: map[int]*scope{}},
		events:  map[string]int{},
		lastID:  relayID,
	}
}

func (d *driver) newID() int {
	d.lastID++
	return d.lastID
}

func (d *driver) add(tag int, fields ...any) *request {
	r := &request{tag: tag, fields: fields, isUrgent: tag == renewTag}
	d.requests = append(d.requests, r)
	return r
}

func (d *driver) withdraw(r *request) {
	d.requests = without(d.requests, r)
	if r.id != 0 {
		d.leader.withdraw(r)
	}
}

// await returns nil at the deadline, and so do the calls below.
func (d *driver) await(r *request, deadline float64) reply {
	if !d.until(deadline, func() bool { return r.reply != nil }) {
		d.events["timeouts"]++
	}
	return r.reply
}

func (d *driver) call(wait float64, tag int, fields ...any) reply {
	r := d.add(tag, fields...)
	defer d.withdraw(r)
	return d.await(r, now()+wait)
}

// submit leaves a late command in the queue, since the next one cannot be applied before it.
func (d *driver) submit(command []byte) reply {
	deadline := now() + usualDeadline
	if d.opening == nil {
		d.opening = d.add(submitTag, openKind, 0, 0, 0, []byte{})
	}
	opened := d.await(d.opening, deadline)
	if opened == nil {
		return nil
	}
	d.sequence++
	late := only(d.requests, func(r *request) bool { return r.tag == submitTag })
	r := d.add(submitTag, commandKind, opened.slot(), d.sequence, d.sequence-len(late), command)
	got := d.await(r, deadline)
	if got != nil && got[3].number == expiredOutcome { // one certificate has only 2,500 sessions
		d.opening, d.sequence = nil, 0
		return nil
	}
	return got
}
