// The ways to get a connection with a voter's status, as in src/trex_paxos/client/driver/dispatcher.py.

package main

import "math"

func (d *driver) greet(s *scope, voter int) (*link, reply) {
	return d.greeted(s, d.connect(voter, func(l *link) { d.read(l, l.socket) }))
}

// greeted waits for the handshake of a new connection, and measures its round trip.
func (d *driver) greeted(s *scope, l *link) (*link, reply) {
	began := now()
	if !d.within(s, began+attemptMax, func() bool { return l.session != nil || l.hasEnded }) || l.hasEnded {
		l.close()
		return nil, nil
	}
	connected := now()
	defer func() { l.roundTrip = math.Min(connected-began, now()-connected) }()
	return d.statusOn(s, l, connected)
}

func (d *driver) statusOn(s *scope, l *link, silentSince float64) (*link, reply) {
	d.events["statuses"]++
	d.asked[l] = silentSince
	defer delete(d.asked, l)
	switch status := d.ask(s, l, now()+attemptMax, statusRequest(d.newID(), true)); {
	case status.isStatus():
		if d.leader == nil {
			d.lookAt = now() + lookEvery
		}
		d.hear(status)
		return l, status
	case s.isCancelled:
		d.keepIfWanted(l)
	default:
		l.close()
	}
	return nil, nil
}

// greetAgain prefers a connection that is open already.
func (d *driver) greetAgain(s *scope, voter int) (*link, reply) {
	if spare := d.takeSpare(s, voter); spare != nil {
		began := now()
		d.closeIfDead(spare)
		if l, status := d.statusOn(s, spare, began); l != nil {
			if plan.KnowsFleets {
				l.roundTrip = math.Min(l.roundTrip, now()-began)
			}
			return l, status
		}
	}
	if s.isCancelled {
		return nil, nil
	}
	return d.greet(s, voter)
}

// greetThrough asks a follower for a relay, if the leader is cut off.
func (d *driver) greetThrough(s *scope, follower, leader int) (*link, reply) {
	isCutOff := d.isCutOff(s, leader)
	if s.isCancelled {
		return nil, nil
	}
	if !isCutOff {
		d.knockPause = math.Min(math.Max(2*d.knockPause, 1), 8)
		d.knockAt = now() + jittered(d.knockPause)
		d.reachedAt[leader] = now()
		return nil, nil
	}
	l, _ := d.greetAgain(s, follower)
	if l == nil {
		return nil, nil
	}
	switch got := d.ask(s, l, never, message{relayTag, relayID, leader}); {
	case got == nil:
		l.close()
	case got.isRefusal():
		d.keep(l)
	default:
		d.events["relays"]++
		return d.greeted(s, l)
	}
	return nil, nil
}
