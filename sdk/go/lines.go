package trex

import (
	"context"
	"slices"
	"sync"
)

// queuedMax is how many of a client's waiters for one name are in the cluster's queue. Each takes a
// lease and a connection, and too many would crowd out the renewals of holders.
const queuedMax = 16

// lines has a client's waiters for each name, in order.
type lines struct {
	mutex sync.Mutex
	of    map[string][]chan struct{}
}

// join returns when the caller may enter the cluster's queue, or ctx is done. If it must wait, it first
// calls isBehind. leave makes room for the next waiter, and a second call does nothing.
func (l *lines) join(ctx context.Context, key string, isBehind func()) (leave func()) {
	turn := make(chan struct{})
	l.mutex.Lock()
	l.of[key] = append(l.of[key], turn)
	mustWait := len(l.of[key]) > queuedMax
	l.mutex.Unlock()
	if mustWait {
		isBehind()
		select {
		case <-turn:
		case <-ctx.Done():
		}
	}
	return sync.OnceFunc(func() {
		l.mutex.Lock()
		defer l.mutex.Unlock()
		at := slices.Index(l.of[key], turn)
		line := slices.Delete(l.of[key], at, at+1)
		if l.of[key] = line; len(line) == 0 {
			delete(l.of, key)
		} else if at < queuedMax && len(line) >= queuedMax {
			close(line[queuedMax-1])
		}
	})
}
