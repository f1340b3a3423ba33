"""Shared secret keys and key rings.

They are separate from ``crypto`` so that a client can read its key file without loading ciphers.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

KEY_BYTES: Final = 32
FIRST_EPOCH: Final = 1
EPOCH_MAX: Final = 0xFFFF
KEYS_MAX: Final = 4
"""Maximum number of keys in a key ring: the current one, and those of a rotation in progress."""


class Key(msgspec.Struct, frozen=True):
    """A shared secret of KEY_BYTES bytes. ``epoch`` identifies the key in each frame."""

    epoch: Annotated[int, msgspec.Meta(ge=1, le=EPOCH_MAX)]
    secret: Annotated[bytes, msgspec.Meta(min_length=KEY_BYTES, max_length=KEY_BYTES)]

    def __repr__(self) -> str:
        return f"Key(epoch={self.epoch}, secret=...)"

    __str__ = __repr__


class KeyRing(msgspec.Struct, frozen=True):
    """The shared secret keys for one purpose: the stream, or the datagrams between voters. The
    first encrypts; all can decrypt. To rotate, append the new key on every node, then move it to
    the front on every node, then remove the old one.
    """

    keys: tuple[Key, ...]

    def __post_init__(self) -> None:
        epochs = [key.epoch for key in self.keys]
        if not 1 <= len(epochs) <= KEYS_MAX:
            raise ValueError(f"a key ring must hold 1 to {KEYS_MAX} keys, not {len(epochs)}")
        if len(set(epochs)) != len(epochs):
            raise ValueError("the keys in a key ring must have distinct epochs")

    @property
    def first(self) -> Key:
        """The key used for encryption."""
        return self.keys[0]

    @property
    def epochs(self) -> tuple[int, ...]:
        """The epochs of the keys, in their order."""
        return tuple(key.epoch for key in self.keys)

    def secret(self, epoch: int) -> bytes | None:
        """The secret of ``epoch``; None if the ring has no key of that epoch."""
        for key in self.keys:
            if key.epoch == epoch:
                return key.secret
        return None
