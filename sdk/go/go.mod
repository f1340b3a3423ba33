module trex-paxos/trex

go 1.26
