// Fixed amounts of work with binary values, for endpoint.py. Each is one turn, and prints the
// revision of its last write. A wrong answer, or none, ends the program.
//
//	etcdload bulk ENDPOINT VALUES
//	etcdload kubernetes ENDPOINTS PODS
package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/rand"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/mvcc/mvccpb"
)

const (
	bulkBytes   = 5000
	bulkEach    = 100 // values in a transaction
	podBytes    = 3000
	secretBytes = 50000
	eventBytes  = 600
	podsEachS   = 50
	updates     = 3   // of each pod
	listEvery   = 100 // pods
	pageKeys    = 500
	workers     = 16
	quietKinds  = 46 // of objects, which are watched and never change
	pods        = "/registry/pods/"
	secrets     = "/registry/secrets/"
)

func checksum(key string, body []byte) uint32 {
	return crc32.Update(crc32.ChecksumIEEE([]byte(key)), crc32.IEEETable, body)
}

// sealed makes a value of random bytes that begins with a checksum of them and the key.
func sealed(key string, size int) string {
	value := make([]byte, size)
	rand.Read(value)
	binary.BigEndian.PutUint32(value, checksum(key, value[4:]))
	return string(value)
}

func expectSealed(kv *mvccpb.KeyValue) {
	expect(len(kv.Value) > 4 && binary.BigEndian.Uint32(kv.Value) == checksum(string(kv.Key), kv.Value[4:]),
		"the value of %s at revision %d was never written", kv.Key, kv.ModRevision)
}

// do makes a call with a deadline.
func do(client *clientv3.Client, op clientv3.Op) clientv3.OpResponse {
	limited, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	answer, err := client.Do(limited, op)
	die(err)
	return answer
}

func expectAt(found []*mvccpb.KeyValue, key string, revision int64) {
	expect(len(found) == 1 && string(found[0].Key) == key && found[0].ModRevision == revision,
		"%s was not read as written at %d", key, revision)
	expectSealed(found[0])
}

func bulk(endpoints []string, count int) {
	client := dial(endpoints, secured())
	begin()
	start, key, revision := time.Now(), "", int64(0)
	for n := 0; n < count; {
		var puts []clientv3.Op
		for ; n < count && len(puts) < bulkEach; n++ {
			key = fmt.Sprintf("bulk/%06d", n)
			puts = append(puts, clientv3.OpPut(key, sealed(key, bulkBytes)))
		}
		revision = do(client, clientv3.OpTxn(nil, puts, nil)).Txn().Header.Revision
	}
	expectAt(do(client, clientv3.OpGet(key)).Get().Kvs, key, revision)
	found := do(client, clientv3.OpGet("bulk/", clientv3.WithPrefix(), clientv3.WithCountOnly())).Get().Count
	expect(found == int64(count), "there are %d keys of %d", found, count)
	tell(map[string]interface{}{"seconds": time.Since(start).Seconds(), "revision": revision})
}

// An apiServer has one connection, with a watch on each kind of object but events.
type apiServer struct {
	client   *clientv3.Client
	watching context.Context
	lease    clientv3.LeaseID
	seen     tally
}

func startAPIServer(endpoint string) *apiServer {
	s := &apiServer{client: dial([]string{endpoint}, secured()), watching: clientv3.WithRequireLeader(context.Background())}
	limited, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	granted, err := s.client.Grant(limited, 3600)
	die(err)
	s.lease = granted.ID
	prefixes := []string{pods, secrets}
	for n := 0; n < quietKinds; n++ {
		prefixes = append(prefixes, fmt.Sprintf("/registry/kind%d/", n))
	}
	for _, prefix := range prefixes {
		events := s.client.Watch(s.watching, prefix, clientv3.WithPrefix(), clientv3.WithPrevKV(),
			clientv3.WithProgressNotify(), clientv3.WithCreatedNotify())
		<-events
		go s.follow(events)
	}
	return s
}

func (s *apiServer) follow(events clientv3.WatchChan) {
	last, known := int64(0), map[string]int64{}
	for answer := range events {
		die(answer.Err())
		for _, event := range answer.Events {
			kv, key, before := event.Kv, string(event.Kv.Key), int64(0)
			expectSealed(kv)
			if event.PrevKv != nil {
				expectSealed(event.PrevKv)
				before = event.PrevKv.ModRevision
			}
			expect(kv.ModRevision > last && before == known[key],
				"an event of %s from revision %d to %d, after %d and %d", key, before, kv.ModRevision, known[key], last)
			last, known[key] = kv.ModRevision, kv.ModRevision
			s.seen.add(last)
		}
	}
	expect(false, "a watch has ended")
}

// save writes an object that is at this revision (0: it is new), and returns the new revision.
func (s *apiServer) save(key string, revision int64, size int, options ...clientv3.OpOption) int64 {
	var otherwise []clientv3.Op
	if revision > 0 {
		otherwise = append(otherwise, clientv3.OpGet(key))
	}
	answer := do(s.client, clientv3.OpTxn(
		[]clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(key), "=", revision)},
		[]clientv3.Op{clientv3.OpPut(key, sealed(key, size), options...)}, otherwise)).Txn()
	expect(answer.Succeeded && answer.Header.Revision > revision, "%s was not saved after revision %d", key, revision)
	return answer.Header.Revision
}

// list reads the objects of a kind in pages, all at one revision. It returns their number, and that.
func (s *apiServer) list(prefix string) (count, revision int64) {
	end, all := clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix)), int64(0)
	for from, more := prefix, true; more; {
		page := do(s.client, clientv3.OpGet(from, end, clientv3.WithLimit(pageKeys), clientv3.WithRev(revision))).Get()
		if revision == 0 {
			revision, all = page.Header.Revision, page.Count
		}
		for _, kv := range page.Kvs {
			expect(string(kv.Key) >= from && kv.ModRevision <= revision, "%s is in the page from %q at revision %d", kv.Key, from, revision)
			expectSealed(kv)
			from = string(kv.Key) + "\x00"
		}
		count, more = count+int64(len(page.Kvs)), page.More
	}
	expect(count == all, "the pages of %s have %d keys of %d", prefix, count, all)
	return count, revision
}

// kubernetes replays the calls of a control plane, with an API server at each endpoint. Each pod
// comes with a Secret and two events. Pods begin at a fixed rate, or later if the servers are slow.
func kubernetes(endpoints []string, count int) {
	servers := make([]*apiServer, len(endpoints))
	together(len(servers), func(i int) { servers[i] = startAPIServer(endpoints[i]) })
	begin()
	var written tally
	start := time.Now()
	together(workers, func(worker int) {
		for n := worker; n < count; n += workers {
			time.Sleep(time.Duration(n)*time.Second/podsEachS - time.Since(start))
			s, other, name := servers[n%len(servers)], servers[(n+1)%len(servers)], fmt.Sprintf("default/web-%06d", n)
			written.add(s.save(secrets+name, 0, secretBytes))
			var revision int64
			for step := 0; step <= updates; step++ {
				revision = s.save(pods+name, revision, podBytes)
				written.add(revision)
				if step == 0 || step == updates {
					expectAt(do(other.client, clientv3.OpGet(pods+name)).Get().Kvs, pods+name, revision)
					s.save(fmt.Sprint("/registry/events/", name, ".", step), 0, eventBytes, clientv3.WithLease(s.lease))
				}
			}
			if n%10 == 0 { // as for a list that the API server answers from its cache
				do(s.client, clientv3.OpGet(pods, clientv3.WithLimit(1)))
				die(s.client.RequestProgress(s.watching))
			}
			if n%listEvery == 0 {
				s.list(pods)
			}
		}
	})
	var revision int64
	for _, prefix := range []string{pods, secrets} {
		var found int64
		found, revision = servers[0].list(prefix)
		expect(found == int64(count), "%s has %d keys of %d", prefix, found, count)
	}
	for _, s := range servers {
		s.seen.reach(written)
	}
	tell(map[string]interface{}{"seconds": time.Since(start).Seconds(), "revision": revision})
}
