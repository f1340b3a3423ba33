"""The client's side of a sharded service: its groups, routing calls, and moving buckets."""
