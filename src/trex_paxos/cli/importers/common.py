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

from trex_paxos.runtime.system.files import input_name, is_standard, rereadable

FORMATS: Final = ("google-machine-events", "conftool")
"""The formats that can be imported: see ``machine_events`` and ``conftool``."""
KEYS: Final = "import/"
"""The prefix of the configuration keys that record the progress of imports."""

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
    Raises ImportRefusedError, which calls the file ``name``, if the file is unreadable or
    damaged."""
    number = 0
    try:
        with closing(_opened(path)) as file:
            while line := file.readline(bytes_max + 1):
                number += 1
                yield line
    except (EOFError, gzip.BadGzipFile, lzma.LZMAError, zlib.error) as error:
        raise ImportRefusedError(f"{name} is damaged after line {number}: {error}") from error
    except OSError as error:
        raise ImportRefusedError(f"{name} cannot be read: {error.strerror or error}") from error
