// The rules of a fleet, as in src/trex_paxos/client/driver/fleet.py, which explains FL1 to FL5.
//
// The client of 0.9.0 never learns the number of clients, so it is never in a fleet.

package main

import (
	"math"
	"math/rand"
)

const (
	fleetSize     = 256
	patienceMax   = 3.0
	deadlineShare = 0.6
	busyMax       = 20.0
	linger        = 60.0
	followerWait  = 1.0
	ackWait       = 0.2
)

type fleet struct {
	clients    int
	largeUntil float64
	fewWaitAt  float64 // when the latest status of a follower came, if it had few askers
	renewals   int
	crowdedAt  float64 // when a voter last showed that it has too many clients; 0 if none has
}

func (f *fleet) isLarge() bool     { return now() < f.largeUntil }
func (f *fleet) wantsSpares() bool { return f.renewals >= 2 && f.isLarge() }

func (f *fleet) keepsSpares() bool {
	isCrowded := f.crowdedAt != 0 && now() < f.crowdedAt+linger
	return f.wantsSpares() || plan.DoubtsConnections && f.isLarge() && isCrowded
}

func (f *fleet) hear(status reply) {
	if status.told("is_crowded") != 0 {
		f.crowdedAt = now()
	}
	told := status.told("clients")
	if status.leads() {
		f.clients /= 2
	}
	if told > f.clients {
		f.clients = told
	}
	if told >= fleetSize || told >= fleetSize/2 && f.isLarge() {
		f.largeUntil = never
	} else if status.leads() {
		f.largeUntil = math.Min(f.largeUntil, now()+linger)
	}
	if !status.leads() {
		f.fewWaitAt = now() * float64(status.told("has_few_askers"))
	}
}

// explainsSilence is the limit of FL4.
func (f *fleet) explainsSilence(since float64) bool {
	share := 1.0
	if plan.DoubtsConnections {
		share = math.Min(1, float64(f.clients)/1000/patienceMax)
	}
	return f.isLarge() && f.fewWaitAt <= since && now()-since < share*busyMax
}

// patience is FL3. No call of a holder has a deadline so short that it would lower the result.
func (f *fleet) patience() float64 {
	if !f.isLarge() {
		return 0
	}
	return math.Min(math.Min(float64(f.clients)/1000, patienceMax), deadlineShare/2*plan.TTL)
}

// holdBack is FL5.
func (d *driver) holdBack() {
	d.until(now()+jittered(d.patience()), func() bool {
		return has(d.requests, func(r *request) bool { return !r.isWatch() })
	})
}

func (c *leaderConnection) isCheckDue() bool {
	isNew := c.checkedSince != c.silentSince
	return isNew && c.d.patience() > c.leastSilence && !c.link.isRelayed
}

// isCut is the early end of the patience (FL3).
func (c *leaderConnection) isCut() bool {
	c.checkedSince = c.silentSince
	if !c.link.isAcknowledged() {
		c.d.sleep(ackWait)
	}
	if c.wasAcknowledged = c.link.isAcknowledged(); c.wasAcknowledged {
		return false
	}
	named := c.d.askFollower(c.voter)
	if named == 0 || !c.d.isCutOff(&scope{}, c.voter) || c.silentSince != c.checkedSince {
		return false
	}
	c.hint = named
	return true
}

// staysIfBusy is FL4 for a leader that has fallen silent.
func (c *leaderConnection) staysIfBusy() bool {
	if c.link.isRelayed || !c.d.explainsSilence(c.silentSince) {
		return false
	}
	c.d.events["doubts"]++
	hasArrived := c.link.isAcknowledged()
	named := c.d.askFollower(c.voter)
	isBusy := named == c.voter && c.d.explainsSilence(c.silentSince)
	if isBusy && !hasArrived {
		c.d.sleep(ackWait)
		hasArrived = c.link.isAcknowledged()
	}
	if isBusy && hasArrived {
		c.excusedAt, c.d.crowdedAt = now(), now()
		return true
	}
	if c.hasPinged { // or else the voter has answered meanwhile
		c.hint = named
	}
	return !c.hasPinged
}

// askFollower returns the leader that one follower names, or 0.
func (d *driver) askFollower(leader int) int {
	followers := without(allVoters(), leader)
	if connected := only(followers, d.hasSpare); len(connected) > 0 {
		followers = connected
	}
	voter := followers[rand.Intn(len(followers))]
	d.openSpare(voter)
	l, status := d.greetAgain(d.cancelledAfter(followerWait), voter)
	if l == nil {
		return 0
	}
	d.keep(l)
	return status.leader()
}

// isInLine is FL4 during a search: a request or a connection waits at this voter's machine.
func (d *driver) isInLine(voter int) bool {
	if !d.isLarge() {
		return false
	}
	oldest := now() - busyMax
	for l, since := range d.asked {
		if l.voter == voter && d.explainsSilence(since) && !l.isRelayed && l.isAcknowledged() {
			return true
		}
	}
	dialing := d.attempts(voter, direct)
	if len(dialing) == 0 {
		return false
	}
	began := dialing[len(dialing)-1].began
	return oldest < began && began <= d.reachedAt[voter]
}
