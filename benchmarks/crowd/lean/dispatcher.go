// The search for the leader, as in src/trex_paxos/client/driver/dispatcher.py.

package main

import (
	"math"
	"math/rand"
)

const (
	attemptMax = 60.0
	hintsMax   = 2
)

type search struct {
	running, ended      []*attempt
	deadEnds            int               // attempts whose failure says nothing about their voter
	asked               map[*link]float64 // since when each awaited first status is due
	reachedAt           map[int]float64   // when a knock last reached each voter
	isLost              map[int]bool      // since a leader was last found
	avoidedUntil        map[int]float64   // hints at these voters are ignored
	named               int               // the leader by the last status, until it is lost
	carrier             int               // the follower that has relayed the last connection
	knockAt, knockPause float64
	pause               float64
	stretch             float64 // of the silence, after a leader that sent nothing but its status
}

func newSearch() search {
	return search{
		asked:        map[*link]float64{},
		reachedAt:    map[int]float64{},
		isLost:       map[int]bool{},
		avoidedUntil: map[int]float64{},
		pause:        pauseMin,
		stretch:      1,
	}
}

// visit goes from voter to voter for ever.
func (d *driver) visit(voter int) {
	for hints := 0; ; {
		d.waitForWork()
		if d.isInLine(voter) {
			voter = voter%len(plan.Voters) + 1
		}
		a, hint := d.dial(voter), 0
		switch {
		case a.link == nil:
			d.lose(a.voter)
		case a.status.leads():
			hint, hints = d.atLeader(a), 0
		default:
			hint = d.atFollower(a)
			if d.isInLine(hint) {
				d.crowdedAt = now()
				d.pauseSearch(math.Max(usualSilence, d.patience()))
				voter = a.voter
				continue
			}
			d.tryRelay(a, hint)
		}
		if hint != 0 && hint != a.voter && now() >= d.avoidedUntil[hint] {
			voter, hints = hint, hints+1
		} else {
			voter, hints = d.after(a.voter), 0
		}
		if hints == 0 || hints > hintsMax {
			d.pauseSearch(jittered(math.Max(d.pause, d.patience()/8))) // FL5
			d.pause = grown(d.pause, 1.5)
		}
	}
}

func (d *driver) waitForWork() {
	if len(d.requests) == 0 {
		d.endSearch()
		d.pause = math.Min(d.pause, pauseMax)
		d.until(never, func() bool { return len(d.requests) > 0 })
	}
}

func (d *driver) lose(voter int) {
	d.isLost[voter], d.avoidedUntil[voter] = true, now()+usualSilence
}

// after returns the next voter: a random one if the leader was just lost.
func (d *driver) after(voter int) int {
	if voter != d.named {
		return voter%len(plan.Voters) + 1
	}
	d.named = 0
	others := without(without(allVoters(), voter), d.carrier)
	return others[rand.Intn(len(others))]
}

func allVoters() (voters []int) {
	for at := range plan.Voters {
		voters = append(voters, at+1)
	}
	return voters
}

func (d *driver) atFollower(a *attempt) (hint int) {
	hint = a.status.leader()
	if !d.isLost[hint] {
		d.named = hint
	}
	d.keep(a.link)
	return hint
}

func (d *driver) tryRelay(a *attempt, hint int) {
	if a.status.told("offers_relay") != 0 && d.isLost[hint] && now() >= d.knockAt {
		d.begin(hint, relayed, func(s *scope, leader int) (*link, reply) {
			return d.greetThrough(s, a.voter, leader)
		})
		d.pauseSearch(usualSilence)
	}
}

func (d *driver) atLeader(a *attempt) (hint int) {
	d.named, d.carrier = a.voter, a.status.told("relayed_by")
	d.knockAt, d.knockPause = 0, 0
	d.cancelAttempts()
	d.endSearch()
	c := d.serve(a.link, a.voter)
	for c.successor != nil {
		c.link.close()
		c = d.serve(c.successor, a.voter)
	}
	isSilent := d.isLost[a.voter] && !c.link.hasEnded
	if isSilent && !c.link.isRelayed && plan.KnowsFleets { // FL1
		d.begin(a.voter, silent, func(s *scope, _ int) (*link, reply) {
			return d.statusOn(s, c.link, c.silentSince)
		})
	} else {
		d.keepIfWanted(c.link)
	}
	if !isSilent {
		d.holdBack()
	}
	return c.hint
}

func (d *driver) serve(l *link, voter int) *leaderConnection {
	c := &leaderConnection{d: d, link: l, voter: voter, backoff: pauseMin}
	c.leastSilence = l.silence(usualSilence) * d.stretch
	d.leader, d.isLost = c, map[int]bool{}
	serving := &scope{}
	go d.do(func() { c.keepSending(serving) })
	if l.isRelayed {
		go d.do(func() { c.seekDirectWay(serving) })
	}
	isLost := !c.run()
	serving.isCancelled = true
	c.end()
	d.leader, d.pause = nil, c.backoff
	if isLost {
		d.lose(voter)
	}
	if l.hasEnded && !l.isRelayed {
		d.named = 0
	}
	if isLost && !l.hasEnded && !c.hasAnswered {
		d.stretch = math.Min(2*d.stretch, 32)
	} else {
		d.stretch = 1
	}
	return c
}
