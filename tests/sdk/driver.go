// Makes the calls on its input with the Go package. drivers.py describes the protocol.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"trex-paxos/trex"
)

type command struct {
	ID      int
	Call    string
	Args    [4]string
	Body    *json.RawMessage
	Options struct {
		IfSlot, WaitMs, LingerMs            *int64
		TTLMs, IntervalMs, TimeoutMs, Since int64
		Failures, IfHeld                    int
		Ring, Writes                        string
		Stale, IsBrief, Ephemeral           bool
	}
	abort  func()
	finish chan struct{}
	lock   atomic.Pointer[trex.Held]
	ring   atomic.Pointer[trex.Ring]
	why    atomic.Value
}

var (
	client atomic.Pointer[trex.Client]
	health atomic.Value
	calls  sync.Map
)

func emit(id int, event string, value any) {
	line, _ := json.Marshal(map[string]any{"id": id, "event": event, "value": value})
	fmt.Println(string(line))
}

func ms(count int64) time.Duration { return time.Duration(count) * time.Millisecond }

func maybeMs(count *int64) *time.Duration {
	if count == nil {
		return nil
	}
	return new(ms(*count))
}

func check(context.Context) error {
	switch health.Load() {
	case nil, "pass":
		return nil
	case "no":
		return trex.ErrStandby
	case "hang":
		select {}
	}
	return errors.New(health.Load().(string))
}

func (c *command) work(ctx context.Context, lock *trex.Held) error {
	c.lock.Store(lock)
	emit(c.ID, "holds", lock.Token)
	if c.Options.Writes != "" {
		if _, err := client.Load().Put(ctx, c.Options.Writes, "", nil); err != nil {
			return err
		}
	}
	if c.Options.IsBrief {
		return nil
	}
	select {
	case <-ctx.Done():
		emit(c.ID, "stop", nil)
		<-c.finish
	case <-c.finish:
	}
	return nil
}

func (c *command) picks(ring *trex.Ring) (result [][][]any, err error) {
	var keys []string
	count, _ := strconv.Atoi(c.Args[1])
	err = json.Unmarshal(*c.Body, &keys)
	for _, key := range keys {
		picks, rows := ring.Picks(key, count), [][]any{}
		if first := ring.Pick(key); count == 1 && first != nil {
			picks = []trex.Picked{*first}
		}
		for _, p := range picks {
			rows = append(rows, []any{p.ID, p.Address, p.Zone, p.SurelyServes, p.StandsIn})
		}
		result = append(result, rows)
	}
	return result, err
}

func (c *command) target() *command {
	id, _ := strconv.Atoi(c.Args[0])
	found, _ := calls.Load(id)
	return found.(*command)
}

func (c *command) perform(ctx context.Context) (result any, err error) {
	t, a, b, o := client.Load(), c.Args[0], c.Args[1], c.Options
	locking := &trex.LockOptions{TTL: ms(o.TTLMs), Wait: maybeMs(o.WaitMs)}
	writing := &trex.WriteOptions{IfSlot: o.IfSlot, Ephemeral: o.Ephemeral}
	if holder, _ := calls.Load(o.IfHeld); o.IfHeld > 0 {
		writing.IfHeld = holder.(*command).lock.Load()
	}
	switch c.Call {
	case "open":
		var addresses []string
		for _, address := range c.Args[1:] {
			if address != "" {
				addresses = append(addresses, address)
			}
		}
		t, err = trex.NewTLS(a, addresses...)
		client.Store(t)
	case "abort":
		c.target().abort()
	case "finish":
		close(c.target().finish)
	case "held":
		result = c.target().lock.Load().Valid()
	case "why":
		result = c.target().why.Load()
	case "health":
		health.Store(a)
	case "get":
		entry, err := t.Get(ctx, a, &trex.GetOptions{Stale: o.Stale})
		if entry != nil {
			result = []any{entry.Value, entry.Slot}
		}
		return result, err
	case "put":
		return t.Put(ctx, a, b, writing)
	case "delete":
		return t.Delete(ctx, a, writing)
	case "lock":
		err = t.Lock(ctx, a, c.work, locking)
	case "elect":
		err = t.Elect(ctx, a, b, c.work, locking)
	case "leader":
		leader, err := t.Leader(ctx, a)
		if leader != nil {
			result = []any{leader.Value, leader.Token}
		}
		return result, err
	case "register":
		var sent struct {
			trex.Fields
			GraceMs int64 `json:"grace_ms"`
		}
		if err := json.Unmarshal(*c.Body, &sent); err != nil {
			return nil, err
		}
		sent.Grace = ms(sent.GraceMs)
		err = t.Register(ctx, a, sent.Fields, check, &trex.RegisterOptions{
			TTL: ms(o.TTLMs), Interval: ms(o.IntervalMs), Timeout: ms(o.TimeoutMs), Failures: o.Failures, Linger: maybeMs(o.LingerMs),
		})
	case "pick":
		member, err := t.Pick(ctx, a, &trex.PickOptions{Ring: o.Ring, Stale: o.Stale})
		if member != nil {
			result = []any{member.ID, member.Address}
		}
		return result, err
	case "follow":
		for ring, err := range t.Follow(ctx, a, &trex.FollowOptions{Stale: o.Stale}) {
			if err != nil {
				return nil, err
			}
			c.ring.Store(ring)
			members := map[string][]any{}
			for id, member := range ring.Members {
				members[id] = []any{member.State, member.Attributes}
			}
			emit(c.ID, "ring", []any{ring.Slot, members})
		}
	case "picks":
		return c.picks(c.target().ring.Load())
	case "age":
		var age time.Duration
		if a == "" {
			age = t.Age(ctx)
		} else {
			age = c.target().ring.Load().Age()
		}
		if age != trex.UnknownAge {
			result = age.Seconds()
		}
	case "ask":
		var body any
		if c.Body != nil {
			body = c.Body
		}
		err = t.Do(ctx, a, b, body, &result)
	case "watch":
		for event, err := range t.Watch(ctx, a, &trex.WatchOptions{Since: o.Since, Stale: o.Stale}) {
			if err != nil {
				return nil, err
			}
			values := map[string]*string{}
			for _, change := range event.Changes {
				if values[change.Key] = nil; change.New != nil {
					values[change.Key] = &change.New.Value
				}
			}
			emit(c.ID, map[bool]string{true: "reset", false: "change"}[event.Reset], []any{event.Slot, values})
		}
	}
	return result, err
}

func main() {
	for input := json.NewDecoder(os.Stdin); ; {
		ctx, abort := context.WithCancel(context.Background())
		c := &command{abort: abort, finish: make(chan struct{})}
		if input.Decode(c) != nil {
			return
		}
		calls.Store(c.ID, c)
		go func() {
			result, err := c.perform(ctx)
			c.why.Store(fmt.Sprint(err))
			own, isOwn := errors.AsType[*trex.Error](err)
			if errors.Is(err, context.Canceled) && !(isOwn && own.Is(trex.ErrOutcomeUnknown)) {
				emit(c.ID, "failed", "aborted")
			} else if isOwn {
				emit(c.ID, "failed", own.Code)
			} else if err != nil {
				emit(c.ID, "failed", err.Error())
			} else {
				emit(c.ID, "done", result)
			}
		}()
	}
}
