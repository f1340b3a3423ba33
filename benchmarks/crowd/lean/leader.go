// The work with one leader, as in voters/driver/leader_connection.py and renewal.py.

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
	d            *driver
	link         *link
	voter        int
	leastSilence float64
	silentSince  float64
	hasPinged    bool // in this silence
	hasAnswered  bool
	isUnanswered bool // an answer is due for which no caller waits
	endedWatches []int
	backoff      float64
	pausedUntil  float64
	leaveAt      float64 // 0 while the voter leads
	hint         int
	successor    *link // the direct connection that replaces a relayed one
}

// run works until the voter stops leading. It returns false if the link has ended or is silent.
func (c *leaderConnection) run() bool {
	for {
		c.receive()
		if c.link.hasEnded {
			return false
		}
		wakeAt, leaveAt := c.leaveAt, c.leaveAt
		if leaveAt == 0 {
			c.send()
			if c.isSilent() {
				return false
			}
			wakeAt = c.nextLook()
		} else if !c.isAnswerDue() || now() >= leaveAt {
			return true
		}
		c.d.until(wakeAt, func() bool {
			return len(c.link.replies) > 0 || c.link.hasEnded || c.leaveAt != leaveAt || c.hasUnsent()
		})
	}
}

// isSilent asks for a status half-way through the silence, and returns true at its end.
func (c *leaderConnection) isSilent() bool {
	if now() < c.doubtAt() {
		return false
	}
	if c.hasPinged {
		return true
	}
	// If this process was late, the voter still gets half of the time.
	c.hasPinged, c.silentSince = true, now()-c.leastSilence/2
	c.link.write(c.statusRequest())
	return false
}

func (c *leaderConnection) doubtAt() float64 {
	switch {
	case !c.isAnswerDue():
		return never
	case c.hasPinged:
		return c.silentSince + c.leastSilence
	}
	return c.silentSince + c.leastSilence/2
}

func (c *leaderConnection) nextLook() float64 {
	switch {
	case now() < c.pausedUntil:
		return math.Min(c.pausedUntil, c.doubtAt())
	case c.isAnswerDue():
		return c.doubtAt()
	}
	// The real client wakes twice in each silence to see whether a status request is due.
	return c.d.lookAt + rand.Float64()*c.leastSilence/2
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

func (c *leaderConnection) hasUnsent() bool { return has(c.d.requests, c.maySend) }

func (c *leaderConnection) statusRequest() message {
	c.d.events["statuses"]++
	c.isUnanswered = true
	return statusRequest(c.d.newID(), false)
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
		for _, id := range c.endedWatches {
			batch = append(batch, message{awaitEndTag, id})
		}
		c.endedWatches = nil
		if now() >= c.d.lookAt {
			c.d.lookAt = now() + lookEvery
			batch = append(batch, c.statusRequest())
		}
	}
	c.link.write(batch...)
}

func (c *leaderConnection) withdraw(r *request) {
	if r.isWatch() {
		c.endedWatches = append(c.endedWatches, r.id)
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

func (c *leaderConnection) receive() {
	for _, got := range c.link.replies {
		c.silentSince, c.hasAnswered = now(), true
		c.hasPinged, c.isUnanswered = false, false
		if got.isStatus() && !got.leads() {
			c.leave(got.leader())
		}
		for _, r := range c.d.requests {
			if r.id == got.id() {
				c.settle(r, got)
			}
		}
	}
	c.link.replies = nil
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
