"""etcd's ranges of keys, in the plainest form."""

from trex_paxos.core.metadata.kv.keys import TO_LAST


def is_within(key: bytes, start: bytes, end: bytes) -> bool:
    """Whether ``key`` is in the range of ``start`` and ``end``."""
    return key == start if not end else start <= key and (end == TO_LAST or key < end)
