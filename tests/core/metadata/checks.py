"""The invariants that a metadata state keeps after any command."""

from __future__ import annotations

import msgspec

from tests.core.records import decode_row
from trex_paxos.core.metadata import commands
from trex_paxos.core.metadata.commands import encode_row, row_bytes
from trex_paxos.core.metadata.encoding import state_chunks, state_from
from trex_paxos.core.metadata.state import state_of


def check(held):
    """Everything derived equals what the rows say; the bytes give the state back."""
    rows = [*held.leases.values(), *held.members.values(), *held.config.values()]
    rows += held.claims.rows.values()
    assert list(held.keys) == sorted(held.config) and list(held.ids) == sorted(held.members)
    assert held.row_bytes == sum(map(row_bytes, rows)) <= commands.STATE_BYTES_MAX
    derived = [m for m in held.members.values() if m.tokens is None]
    assert held.weights == sum(m.weight for m in derived)
    assert held.given_tokens == sum(
        len(m.tokens) for m in held.members.values() if m.tokens is not None
    )
    on = {}
    for name in sorted(held.members):
        lease = held.members[name].lease
        if lease:
            assert lease in held.leases
            on.setdefault(lease, []).append(name)
    assert dict(held.held) == {lease: tuple(names) for lease, names in on.items()}
    leased = {row.lease: [] for row in held.config.values() if row.lease}
    for key in held.keys:
        leased.get(held.config[key].lease, []).append(key)
    assert {lease: list(keys) for lease, keys in held.leased.items()} == leased
    data = b"".join(state_chunks(held))
    back = state_from(data)
    assert b"".join(state_chunks(back)) == data
    for field in ("slot", "config", "members", "leases", "held", "row_bytes", "weights"):
        assert getattr(back, field) == getattr(held, field), field
    for field in ("revision", "compacted", "deleted", "aliases", "strays"):
        assert getattr(back, field) == getattr(held, field), field
    assert all(type(back.config[key]) is type(row) for key, row in held.config.items())
    again = state_of(held.slot, [decode_row(encode_row(row)) for row in rows], held.level)
    head = {name: getattr(held, name) for name in ("revision", "compacted", "deleted")}
    assert b"".join(state_chunks(msgspec.structs.replace(again, **head))) == data
