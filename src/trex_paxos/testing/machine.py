"""``check_machine``, which tests that a user's state machine can be replicated safely."""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.machine import GuardedMachine, Machine, QueryFailed
from trex_paxos.testing.attributes import differing_attributes, not_state_of

CLOCK_STEP_S: Final = 1.0
"""The pause after the first run, so that a clock of whole seconds has moved on."""
STARTS_MAX: Final = 32
"""About this many copies run all commands that follow one snapshot."""
SHOWN_BYTES: Final = 80
PASSED: Final = (
    "The machine has passed, as far as these commands and queries show. The check runs briefly and "
    "in one process, so it cannot detect behaviour that depends on the host, the date or the order "
    "of a set."
)
_NOT_DETERMINISTIC: Final = (
    "The usual causes are a clock, random numbers, state that is shared between instances of the "
    "class, and results from pickle, which can encode equal values as different bytes. If the "
    "state is in a file, give each machine a new one, with a factory such as "
    'lambda: MyMachine(tmp_path / f"{uuid.uuid4()}.db")'
)
_NOT_RESTORED: Final = (
    "The usual causes are a snapshot or restore method that is only a stub or omits a field, and "
    "results from pickle, which can encode equal values as different bytes"
)
_NOT_REPLACED: Final = "The usual cause is a restore that keeps a part of the earlier state"
_QUERY_WRITES: Final = (
    "The usual cause is a query that changes the state, for example by reading a defaultdict. Only "
    "one voter runs each query. If a query fills a cache, leave that out of the snapshot"
)


class WrongMachine(AssertionError, BaseTrexError):  # noqa: N818 - a finding, not an error of TRex
    """:func:`check_machine` has found that replicas of a :class:`Machine` would diverge. The
    message names the command or the attributes that show the difference, and what to look for."""


def check_machine(
    factory: Callable[[], Machine], commands: Iterable[bytes], queries: Iterable[bytes] = ()
) -> str:
    """Test that a :class:`Machine` is deterministic, and that its snapshots are complete.

    The check runs ``commands`` on a new machine, and again on copies that are restored from
    snapshots taken along the way. It then compares the results. An exception counts as a result,
    and is compared by its class. The check takes at least one second. For example:

        check_machine(Counter, [b"40", b"2", b"not a number", b"-7"], queries=[b""])

    It also compares the machine's attributes with those of a restored copy, as far as they are
    plain data. To exempt an attribute that is not state, such as a cache, list it in the class, as
    in ``not_state = ("cache",)``.

    - ``factory``: a class or function that creates a new machine. If the machine keeps its state
      in a file, use a new temporary file each time.
    - ``commands``: the commands to apply. They get the slots 1, 2, 3 and so on.
    - ``queries``: queries whose results are compared after each command. A query must not change
      later results, or leave a lasting change in the snapshot. Apart from that, the check does not
      require snapshots to have equal bytes.

    Returns a note on what the check cannot detect.

    Raises :class:`WrongMachine` for the first result that differs, or for attributes that differ.
    """
    commands, queries = _listed("commands", commands), _listed("queries", queries)
    trial = _Trial(factory, commands, queries)
    time.sleep(CLOCK_STEP_S)
    # A used machine also differs if snapshots are incomplete, and would suggest the wrong cause.
    if found := list(trial.at_new_machines()) or list(trial.at_a_used_machine()):
        raise WrongMachine(min(found, key=lambda each: each.slot).text)
    if queries:
        trial.check_results_without_queries()
        trial.check_snapshot_without_queries()
    trial.check_attributes()
    return PASSED


def _listed(name: str, given: Iterable[bytes]) -> list[bytes]:
    items = list(given)
    if not all(isinstance(item, bytes) for item in items):
        raise TypeError(f'{name} must be a list of bytes, such as [b"first", b"second"]')
    return items


class _Difference(NamedTuple):
    slot: int
    text: str


class _Trial:
    """The first run of the ``commands``, with which all others are compared. An *outcome* is a
    result, or the name of an exception's class."""

    def __init__(
        self, factory: Callable[[], Machine], commands: list[bytes], queries: list[bytes]
    ) -> None:
        if not commands:
            raise ValueError("Pass at least one command, and ideally several of each kind")
        self._factory = factory
        self._commands = dict(enumerate(commands, 1))
        self._queries = queries
        self._expected: dict[int, list[bytes | str]] = {}
        """By slot: the outcome of the command, and those of the queries."""
        self._snapshots: dict[int, bytes] = {}
        """By the slot that follows them."""
        machine = self._new()
        for slot in self._commands:
            if (slot - 1) % (1 + len(commands) // STARTS_MAX) == 0:
                self._snapshots[slot] = _snapshot(machine)
            self._expected[slot] = [self._apply(machine, slot), *self._ask(machine, queries)]
        if all(isinstance(outcomes[0], str) for outcomes in self._expected.values()):
            raise WrongMachine(
                f"Every command failed, the first with {self._expected[1][0]!s}. Nothing could be "
                "checked. apply must take the slot and the command, and return bytes"
            )
        answers = [each for outcomes in self._expected.values() for each in outcomes[1:]]
        if answers and all(isinstance(each, str) for each in answers):
            raise WrongMachine(
                f"Every query failed, the first with {answers[0]!s}. No state could be compared. "
                "query must take the query, and return bytes"
            )

    def at_new_machines(self) -> Iterator[_Difference]:
        """The first difference of each further run. Runs with fewer possible causes come first."""
        yield from self._run(self._new(), 1, "a second new machine", _NOT_DETERMINISTIC)
        which = "a copy that was restored after each command"
        yield from self._run(self._new(), 1, which, _NOT_RESTORED, is_copied=True)
        for slot, snapshot in self._snapshots.items():
            which = f"a copy that was restored before command {slot}"
            yield from self._run(_restored(self._new(), snapshot), slot, which, _NOT_RESTORED)

    def at_a_used_machine(self) -> Iterator[_Difference]:
        """The same for a machine that has a state already, as before a catch-up or an undo."""
        used = self._after(len(self._commands))
        for slot, snapshot in self._snapshots.items():
            which = f"a used machine that was restored before command {slot}"
            yield from self._run(_restored(used, snapshot), slot, which, _NOT_REPLACED)

    def check_results_without_queries(self) -> None:
        """Compare with a machine that is never queried. Each query goes to a new copy of it."""
        machine = self._new()
        for slot, command in self._commands.items():
            name, (result, *answers) = f"command {slot}, {_shown(command)},", self._expected[slot]
            _require_same(name, result, self._apply(machine, slot))
            if slot in self._snapshots or slot == len(self._commands):
                snapshot = _snapshot(machine)
                for query, answer in zip(self._queries, answers, strict=True):
                    (got,) = self._ask(_restored(self._new(), snapshot), [query])
                    _require_same(f"query {_shown(query)}, after {name}", answer, got)

    def check_snapshot_without_queries(self) -> None:
        """Look for a change by the queries that only the snapshot shows."""
        if not self._queries_change_a_snapshot():
            return  # those of separate machines may differ by chance, as with a set of objects
        before, queried, after = map(self._last_snapshot, ([], self._queries, []))
        # Equal states may give unequal bytes, or the same items in another order.
        if before == after and Counter(queried) != Counter(before):
            _require_same("snapshot", queried, before)

    def check_attributes(self) -> None:
        """Look for lost state that no result has shown. Queries are left out: they fill caches."""
        # What differs between two new machines, such as the path of a file, cannot be state.
        own = differing_attributes(self._new().machine, self._new().machine)
        found: dict[str, str] = {}

        def compare(one: GuardedMachine, other: GuardedMachine, when: str, where: str) -> None:
            for name, text in differing_attributes(one.machine, other.machine).items():
                if name not in own:
                    found.setdefault(name, f"{when}, {text} {where}")

        # Each run has its own machine, because a restore may overwrite a file that they share.
        for last in (*(slot - 1 for slot in self._snapshots if slot > 1), len(self._commands)):
            machine = self._after(last)
            where = "in a new machine that was restored from its snapshot"
            compare(machine, self._copy(machine), f"After command {last}", where)
        first = self._snapshots[1]
        used = _restored(self._after(len(self._commands)), first)
        when = "After a used machine has restored an earlier snapshot"
        compare(used, _restored(self._new(), first), when, "in a new machine that did the same")
        if found:
            names = ", ".join(map(json.dumps, [*not_state_of(used.machine), *found]))
            raise WrongMachine(
                f"snapshot and restore do not bring back {', '.join(found)}. "
                f"{'. '.join(found.values())}. If that is state, correct snapshot and restore. If "
                f"it is not, as with a cache, add this line to the class: not_state = ({names},)"
            )

    def _copy(self, machine: GuardedMachine) -> GuardedMachine:
        snapshot = _snapshot(machine)  # first, because a new machine may clear a shared file
        return _restored(self._new(), snapshot)

    def _after(self, last: int) -> GuardedMachine:
        machine = self._new()
        for slot in range(1, last + 1):
            self._apply(machine, slot)
        return machine

    def _queries_change_a_snapshot(self) -> bool:
        machine = self._new()
        for slot in self._commands:
            self._apply(machine, slot)
            before = _snapshot(machine)
            list(self._ask(machine, self._queries))
            if _snapshot(machine) != before:
                return True
        return False

    def _last_snapshot(self, queries: list[bytes]) -> bytes:
        machine = self._new()
        for slot in self._commands:
            self._apply(machine, slot)
            list(self._ask(machine, queries))
        # What a restore or a later command discards was only a cache.
        machine = self._copy(machine)
        for slot, command in self._commands.items():
            machine.apply(len(self._commands) + slot, command)
        return _snapshot(machine)

    def _run(
        self, machine: GuardedMachine, first: int, which: str, why: str, *, is_copied: bool = False
    ) -> Iterator[_Difference]:
        for slot in range(first, len(self._commands) + 1):
            outcome = self._apply(machine, slot)
            if is_copied:
                machine = self._copy(machine)
            outcomes = [outcome, *self._ask(machine, self._queries)]
            command = f"command {slot}, {_shown(self._commands[slot])},"
            names = [command, *(f"query {_shown(each)}, after {command}" for each in self._queries)]
            for name, got, expected in zip(names, outcomes, self._expected[slot], strict=True):
                if got != expected:
                    results = f"{_shown(expected)} at a new machine, but {_shown(got)} at {which}"
                    yield _Difference(slot, f"The {name} gives {results}. {why}")
                    return

    def _new(self) -> GuardedMachine:
        machine = self._factory()
        with _must_work("snapshot"):  # the guard takes one, to undo a command that raises
            return GuardedMachine(machine, undo=getattr(machine, "undo", True) is not False)

    def _apply(self, machine: GuardedMachine, slot: int) -> bytes | str:
        has_failed, body = machine.apply(slot, self._commands[slot])
        return body.decode().partition("\n")[0] if has_failed else body

    def _ask(self, machine: GuardedMachine, queries: list[bytes]) -> Iterator[bytes | str]:
        for query in queries:
            try:
                result = machine.query(query)
            except QueryFailed as error:
                yield str(error)
            else:
                yield bytes(memoryview(result))  # a copy, since it may be the machine's own buffer


def _require_same(name: str, queried: bytes | str, unqueried: bytes | str) -> None:
    if queried != unqueried:
        results = f"{_shown(queried)} after earlier queries, but {_shown(unqueried)} without them"
        raise WrongMachine(f"The {name} gives {results}. {_QUERY_WRITES}")


def _snapshot(machine: GuardedMachine) -> bytes:
    with _must_work("snapshot"):
        return b"".join(machine.snapshot())


def _restored(machine: GuardedMachine, snapshot: bytes) -> GuardedMachine:
    with _must_work("restore"):
        machine.restore(snapshot)
    return machine


@contextmanager
def _must_work(method: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        raise WrongMachine(
            f"{method} failed with {error!r}. snapshot must return chunks of bytes, such as "
            "[data], and restore must accept those chunks joined together"
        ) from error


def _shown(outcome: bytes | str) -> str:
    if isinstance(outcome, str):
        return f"the exception {outcome}"
    if len(outcome) <= SHOWN_BYTES:
        return repr(outcome)
    return f"{outcome[:SHOWN_BYTES]!r}... ({len(outcome)} bytes)"
