"""Sharded services: the rules by which buckets move, the machine of one group, and the client's
side, which finds the groups, routes calls and moves buckets. Start with buckets.py."""
