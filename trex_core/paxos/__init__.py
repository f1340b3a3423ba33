"""Multi-Paxos as a pure function.

Start reading at ``algorithm``, which lists the rules. ``state`` defines the types that the
algorithm takes and returns, and ``invariants`` checks every step. The code that does I/O around the
algorithm is called a *shell*, and ``vote_gate``, ``sending`` and ``reads`` implement the rules that
every shell must follow. ``resigning`` decides when an unhealthy leader hands over leadership, and
``accept_batching`` saves work for the followers that a commit does not need.
"""
