module picker

go 1.26

require trex-paxos/trex v0.0.0

replace trex-paxos/trex => ../../../sdk/go
