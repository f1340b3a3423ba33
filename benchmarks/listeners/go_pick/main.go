// picker ADDRESS MEMBERS: waits until the ring "app" has that many members. Then, for each line of its
// input, it prints the mean time of a Pick in microseconds.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"trex-paxos/trex"
)

func main() {
	client, err := trex.New(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	keys := make([]string, 10_000)
	for number := range keys {
		keys[number] = fmt.Sprint("user:", number)
	}
	for ring, err := range client.Follow(context.Background(), "app", nil) {
		if err != nil {
			log.Fatal(err)
		}
		if fmt.Sprint(len(ring.Members)) != os.Args[2] {
			continue
		}
		for input := bufio.NewScanner(os.Stdin); input.Scan(); {
			began := time.Now()
			for _, key := range keys {
				if ring.Pick(key) == nil {
					log.Fatal("no member serves")
				}
			}
			fmt.Println(time.Since(began).Seconds() * 1e6 / float64(len(keys)))
		}
		return
	}
}
