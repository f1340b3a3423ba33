"""The lines of the list that today's code breaks on purpose.

Each line has a phrase from its step under "What you must do" in the changelog. Add a line only
where users gain by the break, and never just to make a test pass.
"""

_STAMPS = "move them to stamps"
_RELEASE = "Remove calls of a lock's `release()`"

BREAKS: dict[str, str] = {
    "python trex_paxos.node:BlockingNode.may_acknowledge(self, key, written)": _STAMPS,
    "python trex_paxos.node:Node.may_acknowledge(self, key, written)": _STAMPS,
    "python trex_paxos.voters:HeldClaim(name, token, lease, *, _keeper=)": _RELEASE,
    "python trex_paxos.voters:HeldClaim.release(self)": _RELEASE,
}
