"""The bucket to which a key of a sharded service belongs."""

from __future__ import annotations

import hashlib
from decimal import Decimal
from typing import Final
from uuid import UUID

KEY_BITS_MAX: Final = 1 << 16
"""The most bits of an int key. The time to compute the digits is quadratic in the length."""


def bucket_of(key: str | bytes | int | UUID) -> int:
    """The bucket of a key, 0 to 255: the first byte of the key's BLAKE2b-512 digest.

    Text is hashed as UTF-8, an int as decimal digits, and a UUID as text with hyphens. This mapping
    never changes. Raises ``ValueError`` for an int of more than 65,536 bits.
    """
    if isinstance(key, int):
        if key.bit_length() > KEY_BITS_MAX:
            raise ValueError(f"a key has at most {KEY_BITS_MAX:,} bits. Use bytes for a longer one")
        key = str(Decimal(key))  # str() alone refuses an int of more than 4,300 digits
    elif isinstance(key, UUID):
        key = str(key)
    elif not isinstance(key, str | bytes):
        raise TypeError(f"a key is a str, bytes, int or UUID, not {type(key).__name__}")
    return hashlib.blake2b(key.encode() if isinstance(key, str) else key).digest()[0]
