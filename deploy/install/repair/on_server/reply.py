"""How a step's result travels on stdout, where the login may print text of its own.

A reply is a marker, the data, the marker again, and the SHA-256 digest of the data.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from typing import IO, Final

_MARKER: Final = b"\0trex reply\0"
_CHUNK_BYTES: Final = 1 << 20


def chunks_of(file: IO[bytes] | None) -> Iterator[bytes]:
    """The rest of ``file``, in pieces."""
    while file and (chunk := file.read(_CHUNK_BYTES)):
        yield chunk


def write_reply(chunks: Iterable[bytes], out: IO[bytes]) -> None:
    """Write a reply with the data ``chunks``."""
    digest = hashlib.sha256()
    out.write(_MARKER)
    for chunk in chunks:
        digest.update(chunk)
        out.write(chunk)
    out.write(_MARKER + digest.hexdigest().encode())
    out.flush()


def read_reply(output: bytes) -> bytes | None:
    """The data of the reply in ``output``, or None if the reply is incomplete or altered."""
    start, end = output.find(_MARKER) + len(_MARKER), output.rfind(_MARKER)
    data = output[start:end]
    digest = hashlib.sha256(data).hexdigest().encode()
    return data if end >= start and output.startswith(digest, end + len(_MARKER)) else None
