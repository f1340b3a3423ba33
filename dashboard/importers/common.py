"""Shared parts of the importers: reading the file, progress, and errors."""

from __future__ import annotations

import gzip
import lzma
import zlib
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from io import BufferedReader
from pathlib import Path
from typing import Final, TypeAlias

import msgspec

from trex_paxos.runtime.files import input_name, is_standard, rereadable

FORMATS: Final = ("google-machine-events", "conftool")
"""The formats that can be imported: see ``machine_events`` and ``conftool``."""
KEYS: Final = "import/"
"""The prefix of the configuration keys that record the progress of imports."""

_NOT_TEXT: Final = (
    (b"\xff\xfe", "is text in UTF-16; save it in UTF-8"),
    (b"\xfe\xff", "is text in UTF-16; save it in UTF-8"),
    (b"PK", "is a ZIP archive or a spreadsheet; unpack it, or save it as text"),
    (b"BZh", "is compressed with bzip2; only gzip and xz are read, so unpack it first"),
    (b"\x28\xb5\x2f\xfd", "is compressed with zstd; only gzip and xz are read, so unpack it first"),
)
"""The first bytes of files that cannot be read as text, and the message for each."""

Told: TypeAlias = Callable[[int, int], None]
"""A progress callback, called with the number of acknowledged rows or commits and their total."""


class ImportRefusedError(Exception):
    """The import stopped, and a retry would stop at the same place. The message names the line and
    the reason.
    """


class ImportStoppedError(Exception):
    """A request failed, as without a quorum. A retry continues the import from the same place."""


class Imported(msgspec.Struct, frozen=True):
    """The result of an import: the number of rows (or commits) in the file, the first row that this
    run sent, a slot by which all rows are applied, and the import's key.
    """

    rows: int
    first_row: int
    last_slot: int
    key: str


@contextmanager
def readable(file: Path) -> Iterator[Path]:
    """A path from which ``file`` can be read more than once. Raises ImportRefusedError for any
    ``OSError``, also one from the block."""
    try:
        if not is_standard(file):
            file.stat()
        with rereadable(file) as path:
            yield path
    except OSError as error:
        why = error.strerror or error
        raise ImportRefusedError(f"{input_name(file)} cannot be read: {why}") from error


def _opened(path: Path) -> BufferedReader | gzip.GzipFile | lzma.LZMAFile:
    """Open ``path``, with decompression if needed. The content decides that, not the name."""
    file = path.open("rb")
    magic = file.read(6)
    file.seek(0)
    if not magic.startswith((b"\x1f\x8b", b"\xfd7zXZ\0")):
        return file
    file.close()
    return gzip.open(path, "rb") if magic.startswith(b"\x1f") else lzma.open(path, "rb")


def lines_of(path: Path, name: str, bytes_max: int) -> Iterator[bytes]:
    """The lines of a file, which may be compressed, in pieces of at most ``bytes_max`` + 1 bytes.
    Raises ImportRefusedError, which calls the file ``name``, if the file is unreadable, damaged or
    not text."""
    number = 0
    try:
        with closing(_opened(path)) as file:
            while line := file.readline(bytes_max + 1):
                number += 1
                if number == 1:
                    _check_text(line, name)
                yield line
    except (EOFError, gzip.BadGzipFile, lzma.LZMAError, zlib.error) as error:
        raise ImportRefusedError(f"{name} is damaged after line {number}: {error}") from error
    except OSError as error:
        raise ImportRefusedError(f"{name} cannot be read: {error.strerror or error}") from error


def _check_text(line: bytes, name: str) -> None:
    for start, what in _NOT_TEXT:
        if line.startswith(start):
            raise ImportRefusedError(f"{name} {what}")
