"""Multi-Paxos as a pure function. Start with ``algorithm``."""
