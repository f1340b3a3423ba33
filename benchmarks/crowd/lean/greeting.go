// The ways to get a connection with a voter's status, as in voters/driver/dispatcher.py.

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
	return d.statusOrClose(s, l)
}

func (d *driver) statusOrClose(s *scope, l *link) (*link, reply) {
	d.events["statuses"]++
	status := d.ask(s, l, now()+attemptMax, statusRequest(d.newID(), true))
	if !status.isStatus() {
		l.close()
		return nil, nil
	}
	d.lookAt = now() + lookEvery
	return l, status
}

// greetAgain prefers a connection that is open already.
func (d *driver) greetAgain(s *scope, voter int) (*link, reply) {
	if kept := d.followers[voter]; kept != nil {
		delete(d.followers, voter)
		if l, status := d.statusOrClose(s, kept); l != nil || s.isCancelled {
			return l, status
		}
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
		d.keep(follower, l)
	default:
		d.events["relays"]++
		return d.greeted(s, l)
	}
	return nil, nil
}
