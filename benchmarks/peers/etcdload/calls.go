// Calls of etcd's API whose answers are checked, for endpoint.py.
//
//	etcdload calls ENDPOINTS KIND CLIENTS WATCHERS RATE VALUE_BYTES SECONDS
//
// KIND is put, get, serializable or idle. Each client has a connection and one call in flight; they
// are spread over the endpoints. Together they begin RATE calls a second; 0: as many as they can.
// Each watcher gets all their writes. It prints the result of each turn by itself. A wrong answer
// ends the program; a read that gets none is counted.
package main

import (
	"context"
	"fmt"
	"sort"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
)

const (
	keysEach            = 10
	watchConnectionsMax = 100
	patience            = 60 * time.Second
)

func expect(holds bool, format string, values ...interface{}) {
	if !holds {
		die(fmt.Errorf("wrong answer: "+format, values...))
	}
}

func together(count int, work func(int)) {
	var all sync.WaitGroup
	for i := 0; i < count; i++ {
		all.Add(1)
		go func(i int) {
			defer all.Done()
			work(i)
		}(i)
	}
	all.Wait()
}

// A caller knows what its own keys hold.
type caller struct {
	client    *clientv3.Client
	prefix    string
	padding   string
	calls     int
	newest    int64
	values    [keysEach]string
	revisions [keysEach]int64
}

func (c *caller) key() string { return fmt.Sprint(c.prefix, c.calls%keysEach) }

// put writes the next key, with a value that begins with that key, and returns the revision.
func (c *caller) put(client *clientv3.Client) int64 {
	c.calls++
	key := c.key()
	value := fmt.Sprint(key, " ", c.calls)
	if len(value) < len(c.padding) {
		value += c.padding[len(value):]
	}
	answer, err := client.Put(context.Background(), key, value)
	die(err)
	revision := answer.Header.Revision
	expect(revision > c.newest, "%s got revision %d after %d", key, revision, c.newest)
	c.newest, c.values[c.calls%keysEach], c.revisions[c.calls%keysEach] = revision, value, revision
	return revision
}

// get reads the key of the last call.
func (c *caller) get(options ...clientv3.OpOption) error {
	answer, err := c.client.Get(context.Background(), c.key(), options...)
	if err == nil {
		at, found := c.calls%keysEach, answer.Kvs
		expect(len(found) == 1 && string(found[0].Value) == c.values[at] && found[0].ModRevision == c.revisions[at],
			"%s was written at %d, and read as %v", c.key(), c.revisions[at], found)
	}
	return err
}

// A tally counts revisions, and adds them up.
type tally struct{ count, sum int64 }

func (t *tally) add(revision int64) {
	atomic.AddInt64(&t.sum, revision)
	atomic.AddInt64(&t.count, 1)
}

func (t *tally) follow(events clientv3.WatchChan) {
	var last int64
	for answer := range events {
		die(answer.Err())
		for _, event := range answer.Events {
			kv := event.Kv
			expect(kv.ModRevision > last && strings.HasPrefix(string(kv.Value), string(kv.Key)+" "),
				"the event %v after revision %d", kv, last)
			last = kv.ModRevision
			t.add(last)
		}
	}
	expect(false, "a watch has ended")
}

func (t *tally) reach(written tally) {
	for end := time.Now().Add(patience); atomic.LoadInt64(&t.count) < written.count && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	seen := tally{atomic.LoadInt64(&t.count), atomic.LoadInt64(&t.sum)}
	expect(seen == written, "a watcher has the events %+v of %+v", seen, written)
}

func calls(endpoints []string, kind string, clients, watchers int, rate float64, size int, seconds float64) {
	security, prefix := secured(), fmt.Sprintf("%x/", time.Now().UnixNano())
	connect := func(i int) *clientv3.Client { return dial([]string{endpoints[i%len(endpoints)]}, security) }
	first, callers := connect(0), make([]*caller, clients)
	together(clients, func(i int) {
		callers[i] = &caller{client: connect(i), prefix: fmt.Sprint(prefix, i, "/"), padding: strings.Repeat("x", size)}
		for n := 0; n < keysEach; n++ {
			callers[i].put(first)
		}
	})
	var written tally
	var connections []*clientv3.Client
	seen := make([]tally, watchers)
	for i := range seen {
		if i < watchConnectionsMax {
			connections = append(connections, connect(i))
		}
		events := connections[i%watchConnectionsMax].Watch(context.Background(), prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		<-events
		go seen[i].follow(events)
	}
	call := map[string]func(*caller) error{
		"put":          func(c *caller) error { written.add(c.put(c.client)); return nil },
		"get":          func(c *caller) error { c.calls++; return c.get() },
		"serializable": func(c *caller) error { c.calls++; return c.get(clientv3.WithSerializable()) },
	}[kind]
	length := time.Duration(seconds * 1e9)
	for more := begin(); more; more = input.Scan() {
		start, took, failed := time.Now(), make([][]float64, clients), int64(0)
		together(clients, func(i int) {
			// Writes at a rate are all made, even if late: turns with as many are compared.
			for n := i; call != nil && (n == i || kind == "put" && rate > 0 || time.Since(start) < length); n += clients {
				if rate > 0 {
					due := time.Duration(float64(n) / rate * 1e9)
					if due >= length {
						return
					}
					time.Sleep(due - time.Since(start))
				}
				began := time.Now()
				if call(callers[i]) != nil {
					atomic.AddInt64(&failed, 1)
				} else {
					took[i] = append(took[i], time.Since(began).Seconds()*1000)
				}
			}
		})
		for i := range seen {
			seen[i].reach(written)
		}
		time.Sleep(length - time.Since(start))
		result := map[string]interface{}{"seconds": time.Since(start).Seconds(), "failed": failed}
		if kind == "put" && rate == 0 { // beside few writes, this read would add to their cost
			die(callers[0].get())
		}
		var each []float64
		fewest := len(took[0])
		for _, some := range took {
			each = append(each, some...)
			if len(some) < fewest {
				fewest = len(some)
			}
		}
		sort.Float64s(each)
		result["calls"], result["events"], result["fewest"] = len(each), len(each)*watchers, fewest
		if last := len(each) - 1; last >= 0 {
			result["p50_ms"], result["p99_ms"], result["max_ms"] = each[last/2], each[last*99/100], each[last]
		}
		tell(result)
	}
}
