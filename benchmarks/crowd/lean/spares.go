// Open connections to voters that do not lead, as in src/trex_paxos/client/driver/spares.py (FL2).
// No voter of the benchmark is full, so the pause after a refusal is left out.

package main

const (
	tendEvery      = 4.0
	knockAfter     = 5.0
	acknowledgedIn = 0.3
	answeredIn     = 1.0
)

type spares struct {
	kept     map[int]*link // no task uses these
	openings map[int]*scope
	tendAt   float64
}

func (d *driver) hasSpare(voter int) bool { return d.kept[voter] != nil && !d.kept[voter].hasEnded }

// hasAllSpares is for the report. A mute one does not count, since TCP may still be pausing on it.
func (d *driver) hasAllSpares() bool {
	for voter := 1; voter <= len(plan.Voters); voter++ {
		if d.leader == nil || voter != d.leader.voter && (!d.hasSpare(voter) || d.kept[voter].isMute) {
			return false
		}
	}
	return true
}

// takeSpare waits for one that is being opened. It returns nil if there is none.
func (d *driver) takeSpare(s *scope, voter int) *link {
	if !d.within(s, never, func() bool { return d.openings[voter] == nil }) || !d.hasSpare(voter) {
		return nil
	}
	defer delete(d.kept, voter)
	return d.kept[voter]
}

// closeIfDead watches a spare that is about to carry a request, until its voter answers (FL2).
func (d *driver) closeIfDead(l *link) {
	if !plan.DoubtsConnections || !d.isLarge() {
		return
	}
	if l.heardAt >= l.askedAt {
		l.askedAt = now()
	}
	since, isReached := l.askedAt, false
	go d.do(func() {
		for d.sleep(acknowledgedIn); l.heardAt < since && !l.hasEnded; {
			switch {
			case l.isAcknowledged():
				if now()-since > l.silence(answeredIn) && !d.explainsSilence(since) {
					l.close()
				}
				d.sleep(acknowledgedIn)
			case isReached:
				l.close()
			case d.isCutOff(&scope{}, l.voter):
				return
			default:
				isReached = true
				d.sleep(now() - since + acknowledgedIn)
			}
		}
	})
}

// keep leaves a connection open at least until the search ends.
func (d *driver) keep(l *link) {
	if l.isRelayed || d.hasSpare(l.voter) {
		l.close()
	} else {
		d.kept[l.voter] = l
	}
}

func (d *driver) keepIfWanted(l *link) {
	if d.keepsSpares() {
		d.keep(l)
	} else {
		l.close()
	}
}

func (d *driver) endSearch() {
	if d.keepsSpares() {
		return
	}
	for _, opening := range d.openings {
		opening.isCancelled = true
	}
	for voter, l := range d.kept {
		l.close()
		delete(d.kept, voter)
	}
}

func (d *driver) tend(leader int) {
	if d.endSearch(); !d.wantsSpares() || now() < d.tendAt {
		return
	}
	d.tendAt = now() + jittered(tendEvery)
	if d.hasSpare(leader) {
		d.kept[leader].close()
	}
	for _, voter := range without(allVoters(), leader) {
		if l := d.kept[voter]; d.hasSpare(voter) {
			isWaiting := !l.isAcknowledged()
			if isWaiting && l.wasWaiting {
				l.close()
			}
			l.wasWaiting = isWaiting
		}
		d.openSpare(voter)
	}
}

func (d *driver) openSpare(voter int) {
	if d.hasSpare(voter) || d.openings[voter] != nil {
		return
	}
	opening := &scope{}
	d.openings[voter] = opening
	go d.do(func() {
		if l, _ := d.greet(opening, voter); l != nil {
			d.keep(l)
		}
		opening.isCancelled = true
		delete(d.openings, voter)
	})
	go d.do(func() {
		if d.sleep(knockAfter); !opening.isCancelled && d.isCutOff(opening, voter) {
			opening.isCancelled = true
		}
	})
}
