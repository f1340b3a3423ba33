// Lean holders: thousands of imitations of an agent with one member, in one process.
//
// A holder sends what the real client would send, when it would. Each file names the part of the
// product that it follows: if you change the timing there, change it here too.
// The program takes the file of a plan, and then the orders that ../holders.py lists.
package main

import (
	"bufio"
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"math"
	"math/rand"
	"os"
	"runtime"
	"runtime/debug"
	"time"
)

// This many holders join at a time in a ramp: enough to keep a leader busy, and too few for a crowd.
const rampWidth = 32

// A flood has this many reads in flight, or one for each reader if that is more.
const floodReads = 256

type machine struct {
	Name, Address string
	Certificate   []byte
}

var plan struct {
	Cluster           []byte
	Voters            []string // the address of voter v is at v-1
	TTL               float64
	KnowsFleets       bool // false for the client of 0.9.0
	DoubtsConnections bool // false for the client of 0.10.0, which trusts a spare, and stays 20 s
	Key               []byte
	Texts             map[string][]byte // encoded commands and questions, of AnyMember and AnyLease
	AnyMember         string
	AnyLease          int
	StatusFields      map[string]int // their places in the message
	Machines          []machine
}

var key ed25519.PrivateKey

type report struct {
	Holders map[string]int `json:"holders"`
	Events  map[string]int `json:"events"`
	Gap     float64        `json:"gap_s"`
}

func (r *report) add(h *holder, expected float64) {
	count := func(state string, isSo bool) {
		if isSo {
			r.Holders[state]++
		}
	}
	count("joined", h.isJoined)
	count("renewed", h.lease != nil && h.lease.asked > expected)
	count("direct", h.leader != nil && !h.leader.link.isRelayed)
	count("spares", h.hasAllSpares())
	count("lapsed", h.hasLapsed || h.lease != nil && now() >= h.lease.sureUntil())
	count("ended", h.hasEnded)
	r.Gap = math.Max(r.Gap, h.gap)
}

// take moves the holder's events to the report. Only this order adds them up, which takes time.
func (r *report) take(h *holder) {
	for event, count := range h.events {
		r.Events[event] += count
	}
	h.events, h.hasLapsed, h.hasEnded, h.gap = map[string]int{}, false, false, 0
}

func ramp(holders []*holder, leader int) {
	joining := make(chan struct{}, rampWidth)
	for _, h := range holders {
		h := h
		joining <- struct{}{}
		h.start(leader)
		go h.do(func() {
			h.until(never, func() bool { return h.isJoined })
			<-joining
		})
	}
}

// flood lets the first `readers` holders read without a pause, for the time of a lease.
func flood(holders []*holder, readers int) {
	if readers > len(holders) {
		readers = len(holders)
	}
	ends := now() + plan.TTL
	for number := 0; number < readers || number < floodReads; number++ {
		h := holders[number%readers]
		go h.do(func() {
			for now() < ends {
				if h.query("member", 0) != nil {
					h.events["reads"]++
				}
			}
		})
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	// Both leave more CPU time to the voters.
	runtime.GOMAXPROCS(1)
	debug.SetGCPercent(400)
	rand.Seed(time.Now().UnixNano())
	if err := json.Unmarshal(must(os.ReadFile(os.Args[1])), &plan); err != nil {
		panic(err)
	}
	key = ed25519.NewKeyFromSeed(plan.Key)
	var holders []*holder
	for _, each := range plan.Machines {
		holders = append(holders, &holder{driver: newDriver(each)})
	}

	expected := 0.0
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		order, number := "", 0
		fmt.Sscan(lines.Text(), &order, &number)
		found := report{Holders: map[string]int{}, Events: map[string]int{}}
		for _, h := range holders {
			h.lock.Lock()
			found.add(h, expected)
			if order == "take" {
				found.take(h)
			}
			h.lock.Unlock()
		}
		fmt.Println(string(must(json.Marshal(found))))
		switch order {
		case "ramp":
			go ramp(holders, number)
		case "start":
			for _, h := range holders {
				h.start(1 + rand.Intn(len(plan.Voters)))
			}
		case "read":
			flood(holders, number)
		case "expect":
			expected = now()
		}
	}
}
