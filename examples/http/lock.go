// Holds a lock for a while (Go 1.26 or later). Run it in this directory:
//
//	go run lock.go [-ttl 10s] [-work 5s] [-credentials DIRECTORY] NAME LISTENER...
//
// Each listener is unix:PATH or a URL. The program exits with 1 if it loses the lock.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"time"

	"trex-paxos/trex"
)

func main() {
	ttl := flag.Duration("ttl", 10*time.Second, "the time from this program's death until the lock is free")
	duration := flag.Duration("work", 5*time.Second, "how long to hold the lock")
	credentials := flag.String("credentials", "", "for https, a directory from `trex cert issue`")
	flag.Parse()
	if flag.NArg() < 2 {
		log.Fatal("usage: go run lock.go [OPTIONS] NAME LISTENER...")
	}
	client, err := trex.NewTLS(*credentials, flag.Args()[1:]...)
	if err != nil {
		log.Fatal(err)
	}
	work := func(ctx context.Context, lock *trex.Held) error {
		fmt.Println("working with token", lock.Token)
		select {
		case <-ctx.Done():
		case <-time.After(*duration):
		}
		fmt.Println("stopped")
		return nil
	}
	if err := client.Lock(context.Background(), flag.Arg(0), work, &trex.LockOptions{TTL: *ttl}); err != nil {
		log.Fatal(err)
	}
}
