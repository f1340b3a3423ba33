"""A running voter: the loop around ``paxos.step``, and what a leader keeps. Start with
``voter``."""
