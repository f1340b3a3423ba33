// An event loop for each holder, so that its tasks can be written as those of the real client are.

package main

import (
	"math"
	"math/rand"
	"sync"
	"time"
)

// All times are in seconds.
var (
	began = time.Now()
	never = math.Inf(1)
)

func now() float64 { return time.Since(began).Seconds() }

func jittered(pause float64) float64 { return pause * (1 + rand.Float64()) / 2 }

// A loop runs one task at a time: a task holds the lock except while it waits. No task has to
// wake another, because the conditions of all waiters are checked whenever the lock is given up.
type loop struct {
	lock    sync.Mutex
	waiters []*waiter
}

type waiter struct {
	isDone func() bool
	woken  chan struct{}
}

func (w *waiter) wake() {
	select {
	case w.woken <- struct{}{}:
	default:
	}
}

// do runs a task. Begin one in the background with `go`.
func (l *loop) do(task func()) {
	l.lock.Lock()
	task()
	l.release()
}

func (l *loop) release() {
	for _, each := range l.waiters {
		if each.isDone() {
			each.wake()
		}
	}
	l.lock.Unlock()
}

// until waits for a condition, and returns false if the deadline comes first.
func (l *loop) until(deadline float64, isDone func() bool) bool {
	w := &waiter{isDone, make(chan struct{}, 1)}
	isLate := func() bool { return now() >= deadline }
	if deadline != never && !isDone() && !isLate() {
		// Rounded up, or the one wake could come too early.
		left := time.Duration((deadline-now())*1e9) + time.Microsecond
		defer time.AfterFunc(left, w.wake).Stop()
	}
	l.waiters = append(l.waiters, w)
	for !isDone() && !isLate() {
		l.release()
		<-w.woken
		l.lock.Lock()
	}
	l.waiters = without(l.waiters, w)
	return isDone()
}

func (l *loop) sleep(pause float64) { l.until(now()+pause, func() bool { return false }) }

// A scope is how one task cancels another, whose waits must look at it.
type scope struct{ isCancelled bool }

func (l *loop) cancelledAfter(wait float64) *scope {
	s := &scope{}
	go l.do(func() {
		l.sleep(wait)
		s.isCancelled = true
	})
	return s
}

// within is until for a task that can be cancelled.
func (l *loop) within(s *scope, deadline float64, isDone func() bool) bool {
	return l.until(deadline, func() bool { return s.isCancelled || isDone() }) && !s.isCancelled
}

func only[T any](all []T, isWanted func(T) bool) (wanted []T) {
	for _, each := range all {
		if isWanted(each) {
			wanted = append(wanted, each)
		}
	}
	return wanted
}

func without[T comparable](all []T, gone T) []T {
	return only(all, func(each T) bool { return each != gone })
}

func has[T any](all []T, isWanted func(T) bool) bool {
	for _, each := range all {
		if isWanted(each) {
			return true
		}
	}
	return false
}
