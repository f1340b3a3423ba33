"""Multi-Paxos as a pure function.

Start with ``algorithm``, which lists the rules. ``state`` has the types that the algorithm takes
and returns, and ``invariants`` checks every step. ``vote_gate``, ``sending`` and ``reads`` have the
rules that every shell of the algorithm keeps. ``resigning`` says when a sick leader hands over.
"""
