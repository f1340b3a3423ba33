"""The hash chain, one slot at a time."""

from trex_paxos.core.chain import chain_run


def chain_next(before: bytes, slot: int, value: bytes) -> bytes:
    """The chain at ``slot``, which holds ``value``."""
    return chain_run(before, slot, (value,))[0]
