"""``check_storage``, which tests that a user's storage behaves as the engine requires."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from hashlib import shake_128
from typing import Final, NoReturn, cast

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.engine import RECORD_BYTES_MAX, EngineStorage, EngineStorageError
from trex_paxos.engine.storage import write_to

RECORDS_MANY: Final = 1100
"""More than one page of a listing, which often has 1,000 items."""
PASSED: Final = (
    "The storage has passed. This test cannot show that the records have reached the disk when "
    "append or replace returns, or what a crash in the middle of a write leaves behind. Check that "
    "each write is one transaction, and that it is synced."
)


class WrongStorage(AssertionError, BaseTrexError):  # noqa: N818 - a finding, not an error of TRex
    """A storage breaks a rule of :class:`EngineStorage`. The message names the rule."""


def check_storage(open_storage: Callable[[], EngineStorage], *, exclusive: bool = True) -> str:
    """Test that your own storage class follows the rules of :class:`EngineStorage`.

    The storage must be empty, and is empty again after it has passed. If it has a ``close`` method,
    the check calls it. For example:

        check_storage(lambda: SqliteStorage("scratch.db"))

    - ``open_storage``: a function that opens the storage. Every call must open the same storage.
    - ``exclusive``: whether to test the storage's lock. While the storage is in use, opening it a
      second time, or that second object's ``load``, must raise instead of waiting. Pass False if
      something else ensures that only one engine runs.

    Returns a note on what no test can detect.

    Raises :class:`WrongStorage` for the first rule that the storage breaks. If the storage already
    has records, raises :class:`EngineStorageError` and changes nothing.
    """
    with ThreadPoolExecutor(1, "trex-check-storage") as thread:
        trial = _Trial(open_storage, thread)
        try:
            _check_start(trial)
            _check_append(trial)
            _check_replace(trial)
            _check_failed_replace(trial)
            if exclusive:
                _check_second_engine(trial)
            with _rule("replace with no records empties the storage"):
                trial.replace_all([])
        finally:
            _close(trial.storage)
    return PASSED


class _Trial:
    """An open storage, and the records that it must have.

    As with ``open_engine``, one thread opens the storage, and another calls it.
    """

    def __init__(self, opener: Callable[[], EngineStorage], thread: ThreadPoolExecutor) -> None:
        self.opener = opener
        self.thread = thread
        self.storage = opener()
        self.expected: list[bytes] = []

    def append(self, records: Sequence[bytes]) -> None:
        self.thread.submit(write_to, self.storage, list(records), replaces=False).result()
        self.expected += records
        self.compare()

    def replace_all(self, records: Sequence[bytes]) -> None:
        self.thread.submit(write_to, self.storage, list(records), replaces=True).result()
        self.expected = list(records)
        self.compare()

    def reopen(self) -> None:
        _close(self.storage)
        self.storage = self.opener()
        self.compare()

    def compare(self) -> None:
        found = self.thread.submit(lambda: list(self.storage.load())).result()
        if len(found) != len(self.expected):
            raise WrongStorage(f"load gave {len(found)} records, not {len(self.expected)}")
        for number, (record, expected) in enumerate(zip(found, self.expected, strict=True), 1):
            if type(record) is not bytes:
                raise WrongStorage(f"Record {number} is a {type(record).__name__}, not bytes")
            if record != expected:
                raise WrongStorage(f"Record {number} is {_shown(record)}, not {_shown(expected)}")


def _shown(record: bytes) -> str:
    return f"{record[:20]!r} ({len(record)} bytes)"


def _close(storage: EngineStorage) -> None:
    close = getattr(storage, "close", None)
    if close is not None and not inspect.iscoroutinefunction(close):
        close()


@contextmanager
def _rule(rule: str) -> Iterator[None]:
    """Report each failure in the block as a breach of ``rule``."""
    breach = f'The storage breaks the rule "{rule}"'
    try:
        yield
    except WrongStorage as finding:
        raise WrongStorage(f"{breach}. {finding}") from None
    except Exception as error:
        raise WrongStorage(f"{breach}. It raised {type(error).__name__}: {error}") from error


def _check_start(trial: _Trial) -> None:
    with _rule("load, append and replace are plain methods"):
        for name in ("load", "append", "replace"):
            method = getattr(trial.storage, name)
            if inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method):
                raise WrongStorage(
                    f"{name} is async. Define it with a plain def, since it is allowed to block"
                )
    with _rule("load gives an empty list for a new storage"):
        found = list(trial.storage.load())
    if found:
        raise EngineStorageError(
            "The storage is not empty, and the check would destroy its records. Nothing was "
            "changed. Check a new, empty storage"
        )
    with _rule("another thread may call the storage"):
        trial.compare()


def _check_append(trial: _Trial) -> None:
    with _rule("load returns everything that was appended, as bytes"):
        trial.append([b"a"])
        trial.append([b"b", b"c"])
    with _rule("appended records are there after reopening"):
        trial.reopen()
    with _rule("append continues at the end after reopening"):
        trial.append([b"d"])
    with _rule("records keep their order"):
        for number in range(12):  # as text, 10 sorts before 2
            trial.append([b"single %d" % number])
    with _rule("equal records are all kept"):
        trial.append([b"equal", b"equal"])
        trial.append([b"equal"])
    with _rule("a record may contain any bytes"):
        trial.append([bytes(range(256)), b"\0 zeros \0", b" \r\n", b"007"])
        trial.reopen()
    with _rule("a storage may have many records"):
        trial.append([b"many %d" % number for number in range(RECORDS_MANY)])
        trial.reopen()
    with _rule(f"a record may have {RECORD_BYTES_MAX:,} bytes"):
        trial.append([_largest(b"a"), _largest(b"b")])
        trial.reopen()


def _largest(seed: bytes) -> bytes:
    """A record that no compression makes smaller."""
    return shake_128(seed).digest(RECORD_BYTES_MAX)


def _check_replace(trial: _Trial) -> None:
    with _rule("replace replaces all records"):
        trial.replace_all([b"new", b"new", _largest(b"c"), b"last"])
    with _rule("the records from replace are there after reopening"):
        trial.reopen()
    with _rule("append continues at the end after replace"):
        trial.replace_all([b"again %d" % number for number in range(12)])
        trial.append([b"after"])
        trial.reopen()


class _Unwritable:
    """Stands in for a record, so that a write fails when it gets there."""

    def __reduce__(self) -> NoReturn:
        raise TypeError("check_storage makes this write fail")


def _check_failed_replace(trial: _Trial) -> None:
    records = [b"half", cast("bytes", _Unwritable()), b"done"]
    with _rule("replace is all or nothing, even if it fails midway"):
        if trial.thread.submit(trial.storage.replace, records).exception() is None:
            trial.replace_all(trial.expected)  # a storage in memory takes any object
        trial.reopen()


def _check_second_engine(trial: _Trial) -> None:
    with _rule("a second engine is refused"):
        if _can_load(trial.opener):
            raise WrongStorage(
                "It was opened and loaded twice at the same time. Take a lock when it is opened. "
                "If something else ensures that only one engine runs, pass exclusive=False"
            )
    with _rule("a refused second engine does not disturb the first"):
        trial.append([b"still the first"])
        trial.reopen()


def _can_load(opener: Callable[[], EngineStorage]) -> bool:
    with suppress(Exception):  # a storage may refuse with any error
        second = opener()
        try:
            list(second.load())
        finally:
            _close(second)
        return True
    return False
