// caller ADDRESS watch|pick COUNT: one step of the benchmark, which checks the count.
package main

import (
	"context"
	"log"
	"os"
	"strconv"
	"trex-paxos/trex"
)

func main() {
	ctx := context.Background()
	count, _ := strconv.Atoi(os.Args[3])
	client, err := trex.New(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	if os.Args[2] == "watch" {
		for event, err := range client.Watch(ctx, "app/", nil) {
			if err != nil || len(event.Changes) != count {
				log.Fatal(len(event.Changes), " keys: ", err)
			}
			return
		}
	}
	for key := range count {
		if picked, err := client.Pick(ctx, strconv.Itoa(key), nil); picked == nil {
			log.Fatal("no member: ", err)
		}
	}
}
