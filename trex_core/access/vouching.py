"""Lets a listener prove to a voter on whose behalf it is forwarding a write. The code calls this
*vouching* for the caller.

A listener's port forwards writes with an ordinary writer's certificate. To prove that a write
really comes from a listener, the port adds a hash that is keyed with the stream key, which an
ordinary writer does not have. The hash covers the names of both the writer and the caller, so it
cannot be reused for another caller or with another certificate. It is sent only to voters, and is
not stored in the log.
"""

from __future__ import annotations

import hashlib
import hmac

from trex_paxos.core.access.grants import NAME_CHARS_MAX, Grant
from trex_paxos.core.wire.keys import Key, KeyRing
from trex_paxos.core.wire.messages import Vouched


def vouched(stream: KeyRing | None, writer: Grant, caller: str) -> Vouched | None:
    """The name ``caller`` with a proof, keyed with the ``stream`` key, that a listener writes for
    that caller with the certificate of ``writer``. None without a ``stream`` key.
    """
    return None if stream is None else Vouched(caller, _proof(stream.first, writer, caller))


def is_proven(stream: KeyRing | None, writer: Grant, caller: Vouched) -> bool:
    """True if a listener has named ``caller`` for a command that came with the certificate of
    ``writer``. A writer that follows the stream has the stream key too, so a proof from such a
    writer does not count. A holder of another authority names no caller either.
    """
    name = caller.name
    if writer.rule:
        return False
    if stream is None or writer.follows or not 0 < len(name) <= NAME_CHARS_MAX:
        return False
    proofs = (_proof(key, writer, name) for key in stream.keys)
    return name.isprintable() and any(hmac.compare_digest(caller.proof, each) for each in proofs)


def _proof(key: Key, writer: Grant, caller: str) -> bytes:
    names = f"{writer.name}\n{caller}".encode()  # no name has a line break
    return hashlib.blake2b(names, key=key.secret, person=b"trex caller", digest_size=16).digest()
