// A user of etcd's package clientv3/concurrency. The argument is the endpoint's address.
// It prints what it has counted as JSON, and test_go.py judges that.
package main

import (
	"context"
	"encoding/json"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.etcd.io/etcd/etcdserver/api/v3lock/v3lockpb"
)

const workers, rounds, ttl = 6, 10, 600

var ctx = context.Background()

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func connect() *clientv3.Client {
	return must(clientv3.New(clientv3.Config{Endpoints: os.Args[1:]}))
}

// The number in a value. A missing key counts as 0.
func number(text string) int {
	return must(strconv.Atoi("0" + text))
}

func read(client *clientv3.Client, key string) int {
	for _, found := range must(client.Get(ctx, key)).Kvs {
		return number(string(found.Value))
	}
	return 0
}

// Run all workers at once, each with a connection of its own.
func together(work func(worker int, client *clientv3.Client)) {
	var group sync.WaitGroup
	for worker := 0; worker < workers; worker++ {
		group.Add(1)
		go func(worker int) {
			defer group.Done()
			client := connect()
			defer client.Close()
			work(worker, client)
		}(worker)
	}
	group.Wait()
}

// Wait for the lock, by the client's Mutex or by the endpoint's Lock call. The result unlocks.
func lock(session *concurrency.Session, name string, byCall bool) func() {
	if byCall {
		calls := v3lockpb.NewLockClient(session.Client().ActiveConnection())
		held := must(calls.Lock(ctx, &v3lockpb.LockRequest{Name: []byte(name), Lease: int64(session.Lease())}))
		return func() { must(calls.Unlock(ctx, &v3lockpb.UnlockRequest{Key: held.Key})) }
	}
	mutex := concurrency.NewMutex(session, name)
	check(mutex.Lock(ctx))
	return func() { check(mutex.Unlock(ctx)) }
}

// Count with a plain read and write under a lock. The first `callers` workers use the Lock call.
func countLocked(observer *clientv3.Client, name string, callers int) map[string]int {
	var holders, overlaps atomic.Int32
	key := "count/" + name
	together(func(worker int, client *clientv3.Client) {
		session := must(concurrency.NewSession(client, concurrency.WithTTL(ttl)))
		defer session.Close()
		for round := 0; round < rounds; round++ {
			unlock := lock(session, name, worker < callers)
			if holders.Add(1) > 1 {
				overlaps.Add(1)
			}
			must(client.Put(ctx, key, strconv.Itoa(read(client, key)+1)))
			holders.Add(-1)
			unlock()
		}
	})
	left := must(observer.Get(ctx, name+"/", clientv3.WithPrefix())).Count
	return map[string]int{"count": read(observer, key), "overlaps": int(overlaps.Load()), "left": int(left)}
}

// Count two keys in transactions. An attempt is torn if it sees them differ.
func countInSTM(observer *clientv3.Client, name string, level concurrency.Isolation) map[string]int {
	var attempts, torn atomic.Int32
	var allRead sync.WaitGroup // the first attempts all read before one commits, so they conflict
	allRead.Add(workers)
	together(func(_ int, client *clientv3.Client) {
		var first sync.Once
		for round := 0; round < rounds; round++ {
			must(concurrency.NewSTM(client, func(stm concurrency.STM) error {
				a, b := number(stm.Get(name+"/a")), number(stm.Get(name+"/b"))
				first.Do(func() { allRead.Done(); allRead.Wait() })
				attempts.Add(1)
				if a != b {
					torn.Add(1)
				}
				stm.Put(name+"/a", strconv.Itoa(a+1))
				stm.Put(name+"/b", strconv.Itoa(b+1))
				return nil
			}, concurrency.WithIsolation(level)))
		}
	})
	return map[string]int{
		"a": read(observer, name+"/a"), "b": read(observer, name+"/b"),
		"attempts": int(attempts.Load()), "torn": int(torn.Load()),
	}
}

func main() {
	time.AfterFunc(10*time.Minute, func() { panic("not done after 10 minutes") })
	client := connect()
	check(json.NewEncoder(os.Stdout).Encode(map[string]any{
		"increments":   workers * rounds,
		"mutex":        countLocked(client, "mutex", 0),
		"mixed":        countLocked(client, "mixed", workers/2),
		"snapshot":     countInSTM(client, "snapshot", concurrency.SerializableSnapshot),
		"serializable": countInSTM(client, "serializable", concurrency.Serializable),
		"repeatable":   countInSTM(client, "repeatable", concurrency.RepeatableReads),
	}))
}
