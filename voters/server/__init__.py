"""The running voter: the loop around ``paxos.step``, and the state that a leader keeps. Start
reading at ``voter``."""
