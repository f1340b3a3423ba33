"""A sharded service: the rules by which buckets move, and the state machine of one group."""
