"""The lines of the list that today's code breaks on purpose.

Each line has a phrase from its step under "What you must do" in the changelog. Add a line only
where users gain by the break, and never just to make a test pass.
"""

from tests.released import lists

_RELEASED = {line for part in lists.read().values() for line in part}
_STAMPS = "move them to stamps"
_RELEASE = "Remove calls of a lock's `release()`"

BREAKS: dict[str, str] = {
    **{line: _STAMPS for line in _RELEASED if " GET /v1/ring/nodes" in line},
    "http-schema trex-listener --http POST /v1/nodes/{id}/work request .copied": _STAMPS,
    "http-schema trex-listener --http PUT /v1/nodes/{id} request .disk": _STAMPS,
    "http-schema trex-listener --http PUT /v1/nodes/{id} request .has_data": _STAMPS,
    "flag trex config import --force": "`config import` no longer has `--force`",
    "flag trex init --scripted": "`trex init --scripted`, which is gone",
    "json trex agent status .files[].notes": "has no `files[].notes`",
    "json trex config put [].value_base64": "from a pipe or a file only by its size",
    "python trex_paxos.node:BlockingNode.may_acknowledge(self, key, written)": _STAMPS,
    "python trex_paxos.node:Node.may_acknowledge(self, key, written)": _STAMPS,
    "python trex_paxos.voters:HeldClaim(name, token, lease, *, _keeper=)": _RELEASE,
    "python trex_paxos.voters:HeldClaim.release(self)": _RELEASE,
}
