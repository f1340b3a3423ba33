// The work with one leader, as in src/trex_paxos/client/driver/leader_connection.py and renewal.py.

package main

import (
	"math"
	"math/rand"
)

const (
	drain      = 0.25
	gapOutcome = 3
)

type leaderConnection struct {
	d               *driver
	link            *link
	voter           int
	leastSilence    float64
	silentSince     float64
	hasPinged       bool // in this silence
	hasAnswered     bool
	isUnanswered    bool    // an answer is due for which no caller waits
	excusedAt       float64 // when the voter last turned out to be only busy
	checkedSince    float64 // the beginning of the last silence with a look for a cut
	wasAcknowledged bool    // at that look
	timedID         int     // of the newest status request
	timedAt         float64
	backoff         float64
	pausedUntil     float64
	leaveAt         float64 // 0 while the voter leads
	hint            int
	successor       *link // the direct connection that replaces a relayed one
}

// run works until the voter stops leading. It returns false if the link has ended or is silent.
func (c *leaderConnection) run() bool {
	d := c.d
	isOver := func() bool { return c.link.hasEnded || c.leaveAt != 0 }
	for !isOver() {
		if !c.hasPinged {
			d.tend(c.voter)
		}
		switch {
		case !c.isAnswerDue() && now() >= math.Max(d.lookAt, c.pausedUntil):
			c.send()
		case now() < c.doubtAt():
			doubtAt := c.doubtAt()
			d.until(math.Min(doubtAt, c.choreAt()), func() bool { return isOver() || c.doubtAt() != doubtAt })
		case c.isCheckDue():
			if c.isCut() {
				return false
			}
		case !c.hasPinged:
			c.hasPinged = true
			if c.wasAcknowledged { // then this request may be the first to meet a cut
				c.checkedSince = 0
			}
			c.link.write(c.statusRequest())
			d.until(now()+c.leastSilence/2, isOver) // even if this process was late
		case !c.staysIfBusy():
			return false
		}
	}
	d.until(c.leaveAt, func() bool { return c.link.hasEnded || !c.isAnswerDue() })
	return !c.link.hasEnded
}

// doubtAt is when to ask for a status, or else when the silence has become too long.
func (c *leaderConnection) doubtAt() float64 {
	if !c.isAnswerDue() {
		return never
	}
	if c.isCheckDue() { // the real client notices it after a half to a whole silence
		return c.silentSince + c.leastSilence*3/4
	}
	silence := math.Max(c.leastSilence, c.d.patience())
	if !c.hasPinged {
		silence /= 2
	}
	return math.Max(c.silentSince, c.excusedAt) + silence
}

// choreAt is when to look for a due status request or a missing spare. The real client looks twice
// in each silence. Thousands cannot afford that here, so this skips the looks that find nothing.
func (c *leaderConnection) choreAt() float64 {
	late := rand.Float64() * c.leastSilence / 2
	due := c.d.lookAt + late
	if c.d.wantsSpares() { // rounded, so that many holders share one wake of the process
		due = math.Min(due, math.Ceil((c.d.tendAt+late)*10)/10)
	}
	if due < now() {
		return now() + c.leastSilence/2
	}
	return due
}

// keepSending is a task of its own, since requests also leave while run waits for a follower.
func (c *leaderConnection) keepSending(s *scope) {
	for !s.isCancelled {
		c.send()
		pausedUntil, wakeAt := c.pausedUntil, never
		if now() < pausedUntil {
			wakeAt = pausedUntil
		}
		c.d.within(s, wakeAt, func() bool {
			return has(c.d.requests, c.maySend) || c.pausedUntil != pausedUntil
		})
	}
}

func (c *leaderConnection) isAnswerDue() bool {
	return c.isUnanswered || has(c.d.requests, func(r *request) bool { return r.id != 0 && !r.isWatch() })
}

func (c *leaderConnection) maySend(r *request) bool {
	if r.id != 0 || c.leaveAt != 0 || r.tag == submitTag && c.hasPinged {
		return false
	}
	return r.isUrgent || now() >= c.pausedUntil
}

func (c *leaderConnection) statusRequest() message {
	c.d.events["statuses"]++
	c.isUnanswered, c.timedID, c.timedAt = true, c.d.newID(), now()
	return statusRequest(c.timedID, false)
}

func (c *leaderConnection) send() {
	if !c.isAnswerDue() {
		c.silentSince = now()
	}
	var batch []message
	for _, r := range only(c.d.requests, c.maySend) {
		r.id = c.d.newID()
		batch = append(batch, append(message{r.tag, r.id}, r.fields...))
	}
	if now() >= c.pausedUntil {
		for _, id := range c.link.endedWatches {
			batch = append(batch, message{awaitEndTag, id})
		}
		c.link.endedWatches = nil
		if now() >= c.d.lookAt {
			c.d.lookAt = now() + lookEvery
			batch = append(batch, c.statusRequest())
		}
	}
	c.link.write(batch...)
}

func (c *leaderConnection) withdraw(r *request) {
	if r.isWatch() {
		c.link.endedWatches = append(c.link.endedWatches, r.id)
	} else {
		c.isUnanswered = true
	}
	r.id = 0
}

// end leaves all that is unanswered to the next connection.
func (c *leaderConnection) end() {
	for _, r := range c.d.requests {
		if r.id != 0 {
			c.withdraw(r)
		}
	}
}

func (c *leaderConnection) receive(got reply) {
	c.silentSince, c.hasAnswered = now(), true
	c.hasPinged, c.isUnanswered = false, false
	if got.isStatus() {
		c.hear(got)
	}
	for _, r := range c.d.requests {
		if r.id == got.id() {
			c.settle(r, got)
		}
	}
}

func (c *leaderConnection) hear(status reply) {
	c.d.hear(status)
	if status.id() == c.timedID && c.d.isLarge() {
		c.leastSilence = math.Min(c.leastSilence, math.Max(usualSilence, 4*(now()-c.timedAt)))
	}
	if !status.leads() {
		c.leave(status.leader())
	}
}

func (c *leaderConnection) settle(r *request, got reply) {
	r.id = 0
	switch {
	case got.isRefusal():
		c.refused(r, got)
	case r.tag == submitTag && got[3].number == gapOutcome:
		c.pause()
	default:
		r.reply, c.backoff = got, pauseMin
		c.d.withdraw(r)
	}
}

func (c *leaderConnection) refused(r *request, got reply) {
	switch got.reason() {
	case notLeader, noQuorum, leadershipLost:
		c.leave(got.hint())
	case busy:
		c.d.events["busy"]++
		r.isUrgent = false
		c.pause()
	default:
		panic("a voter has refused a lean holder: " + got.detail())
	}
}

func (c *leaderConnection) pause() {
	if now() >= c.pausedUntil {
		c.pausedUntil, c.backoff = now()+jittered(c.backoff), grown(c.backoff, 2)
	}
}

func (c *leaderConnection) leave(hint int) {
	if hint != 0 {
		c.hint = hint
	}
	if c.leaveAt == 0 {
		c.leaveAt = now() + c.link.silence(drain)
	}
}

// seekDirectWay ends this relayed connection once a direct one is open.
func (c *leaderConnection) seekDirectWay(s *scope) {
	for pause := 1.0; c.successor == nil; pause = math.Min(2*pause, 16) {
		if c.d.sleep(1.25 * pause); s.isCancelled {
			return
		}
		c.successor, _ = c.d.greetAgain(s, c.voter)
	}
	c.leave(0)
}
