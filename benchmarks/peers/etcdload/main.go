// Writes to etcd, for benchmarks/peers. Built by setup.sh from Debian's golang-etcd-server-dev.
//
//	etcdload write ENDPOINTS CONNECTIONS WRITERS VALUE_BYTES SECONDS KEYS
//	etcdload failover ENDPOINTS RATE SECONDS
//	etcdload watch ENDPOINTS WATCHERS WRITES RATE
//	etcdload calls ...: see calls.go
//	etcdload bulk ..., etcdload kubernetes ...: see jobs.go
//
// Its input and output are those of load.py. With the
// environment variable LOAD_TLS it connects by TLS: a folder with ca.pem, cert.pem and key.pem.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sort"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
)

func die(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "etcdload:", err)
		os.Exit(1)
	}
}

func number(text string) int {
	n, err := strconv.Atoi(text)
	die(err)
	return n
}

func fraction(text string) float64 {
	n, err := strconv.ParseFloat(text, 64)
	die(err)
	return n
}

func secured() *tls.Config {
	folder := os.Getenv("LOAD_TLS")
	if folder == "" {
		return nil
	}
	pem, err := os.ReadFile(filepath.Join(folder, "ca.pem"))
	die(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	pair, err := tls.LoadX509KeyPair(filepath.Join(folder, "cert.pem"), filepath.Join(folder, "key.pem"))
	die(err)
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}}
}

func dial(endpoints []string, security *tls.Config) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: 5 * time.Second, TLS: security})
	die(err)
	return client
}

var input = bufio.NewScanner(os.Stdin)

func begin() bool {
	fmt.Println("READY")
	return input.Scan()
}

func tell(result interface{}) {
	line, err := json.Marshal(result)
	die(err)
	fmt.Println(string(line))
}

func write(endpoints []string, connections, writers, size int, seconds float64, keys int) {
	security, value := secured(), strings.Repeat("x", size)
	clients := make([]*clientv3.Client, connections)
	for i := range clients {
		clients[i] = dial(endpoints, security)
	}
	var made sync.WaitGroup
	for i := 0; i < writers; i++ {
		made.Add(1)
		go func(i int) {
			defer made.Done()
			for n := 0; n < keys; n++ {
				_, err := clients[i%connections].Put(context.Background(), fmt.Sprintf("%d/%d", i, n), value)
				die(err)
			}
		}(i)
	}
	made.Wait()
	took := make([][]int64, writers)
	took_s := 0.0
	for more := begin(); more; more = input.Scan() {
		start := time.Now()
		stop := start.Add(time.Duration(seconds * 1e9))
		var all sync.WaitGroup
		for i := range took {
			all.Add(1)
			go func(i int) {
				defer all.Done()
				client := clients[i%connections]
				for n := len(took[i]); ; n++ {
					began := time.Now()
					if began.After(stop) {
						return
					}
					_, err := client.Put(context.Background(), fmt.Sprintf("%d/%d", i, n%keys), value)
					die(err)
					took[i] = append(took[i], int64(time.Since(began)))
				}
			}(i)
		}
		all.Wait()
		took_s += time.Since(start).Seconds()
		var each []int64
		for _, some := range took {
			each = append(each, some...)
		}
		sort.Slice(each, func(a, b int) bool { return each[a] < each[b] })
		tell(map[string]interface{}{
			"writes": len(each), "seconds": took_s,
			"p50_ms": float64(each[len(each)/2]) / 1e6, "p99_ms": float64(each[len(each)*99/100]) / 1e6,
		})
	}
}

// failover begins a write at a fixed rate and tells of each that was acknowledged when it began and
// ended, in nanoseconds since 1970.
func failover(endpoints []string, rate, seconds float64) {
	client := dial(endpoints, secured())
	_, err := client.Put(context.Background(), "failover", "x")
	die(err)
	begin()
	var lock sync.Mutex
	var all sync.WaitGroup
	done := [][2]int64{}
	tick := time.NewTicker(time.Duration(1e9 / rate))
	for end := time.Now().Add(time.Duration(seconds * 1e9)); time.Now().Before(end); {
		<-tick.C
		all.Add(1)
		go func() {
			defer all.Done()
			limited, cancel := context.WithTimeout(context.Background(), 2*time.Second)
			defer cancel()
			began := time.Now().UnixNano()
			if _, err := client.Put(limited, "failover", "x"); err == nil {
				lock.Lock()
				done = append(done, [2]int64{began, time.Now().UnixNano()})
				lock.Unlock()
			}
		}()
	}
	all.Wait()
	tell(done)
}

// watch writes at a fixed rate, and measures the time from each acknowledgment until the watchers
// have the write. Each watcher has a connection of its own; they are spread over the servers.
func watch(endpoints []string, watchers, writes int, rate float64) {
	security, value := secured(), strings.Repeat("x", 256)
	seen := make([][]time.Time, watchers)
	var all sync.WaitGroup
	for i := range seen {
		client := dial([]string{endpoints[i%len(endpoints)]}, security)
		events := client.Watch(context.Background(), "w/", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		<-events
		all.Add(1)
		go func(i int) {
			defer all.Done()
			for answer := range events {
				for range answer.Events {
					seen[i] = append(seen[i], time.Now())
				}
				if len(seen[i]) == writes {
					return
				}
			}
		}(i)
	}
	writer := dial(endpoints, security)
	begin()
	acknowledged := make([]time.Time, writes)
	tick := time.NewTicker(time.Duration(1e9 / rate))
	for n := range acknowledged {
		<-tick.C
		_, err := writer.Put(context.Background(), fmt.Sprintf("w/%d", n), value)
		die(err)
		acknowledged[n] = time.Now()
	}
	all.Wait()
	var each, last []float64
	for n, at := range acknowledged {
		var late []float64
		for _, times := range seen {
			late = append(late, times[n].Sub(at).Seconds()*1000)
		}
		sort.Float64s(late)
		each, last = append(each, late...), append(last, late[watchers-1])
	}
	sort.Float64s(each)
	sort.Float64s(last)
	tell(map[string]interface{}{
		"writes": writes, "p50_ms": each[len(each)/2], "p99_ms": each[len(each)*99/100],
		"last_p50_ms": last[writes/2],
	})
}

func main() {
	a := os.Args
	endpoints := strings.Split(a[2], ",")
	switch a[1] {
	case "write":
		write(endpoints, number(a[3]), number(a[4]), number(a[5]), fraction(a[6]), number(a[7]))
	case "watch":
		watch(endpoints, number(a[3]), number(a[4]), fraction(a[5]))
	case "calls":
		calls(endpoints, a[3], number(a[4]), number(a[5]), fraction(a[6]), number(a[7]), fraction(a[8]))
	case "bulk":
		bulk(endpoints, number(a[3]))
	case "kubernetes":
		kubernetes(endpoints, number(a[3]))
	default:
		failover(endpoints, fraction(a[3]), fraction(a[4]))
	}
	io.Copy(io.Discard, os.Stdin) // its CPU time is read first
}
