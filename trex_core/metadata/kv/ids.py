"""The numbers by which etcd's API names a cluster and its members."""

import hashlib


def id_of(name: bytes) -> int:
    """An id derived from ``name``: a number above 0 that fits a signed 64-bit field."""
    return int.from_bytes(hashlib.sha256(name).digest()[:8]) >> 1 or 1
