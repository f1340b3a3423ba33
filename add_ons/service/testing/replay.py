"""A child process of ``check_deterministic``, which runs the calls and writes a line about each.

The arguments are the file with the :class:`ReplayJob`, the file for the lines, and the variant of
the surroundings. Variant 0 is a replica that never stops. Each other variant is restored from a
snapshot after every call. The process ends when standard input is closed, or at the deadline.
"""

from __future__ import annotations

import hashlib
import json
import math
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from trex_paxos.core.machine import StateUnwritable
from trex_paxos.core.metadata.calls import (
    Raised,
    Returned,
    ServiceCall,
    decode_call_result,
    decode_request,
    encode_request,
)
from trex_paxos.core.metadata.state import StateError
from trex_paxos.service import ServiceError
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.service.snapshots.state import StateWriter
from trex_paxos.service.testing.class_source import ClassSource, load_class
from trex_paxos.service.testing.outline import (
    Leaf,
    attributes_of,
    contrast,
    differing,
    outline_of,
)
from trex_paxos.service.testing.surroundings import Surroundings
from trex_paxos.service.values.packing import decode_untyped

IN_CHILD: Final = "TREX_DETERMINISM_CHILD"
"""The environment variable that is set in these child processes."""
FAULTS_MAX: Final = 10
"""Maximum number of paths that one finding names."""
_ABSENT: Final = Leaf("", "not set")


class ReplayJob(NamedTuple):
    """The work for a child process.

    Each of the ``calls`` is an encoded request in hex, and a flag that is true for a command.
    ``time_ms`` is the time of the first call.
    """

    source: ClassSource
    calls: list[tuple[str, bool]]
    time_ms: int
    deadline_s: float


class ReplayStep(NamedTuple):
    """What ``__init__`` or one call did, in a child process of ``check_deterministic``.

    ``changes`` has the new text of each changed value of the state, by path. ``used`` has the
    causes of non-determinism that the code used, each with its source line. ``fault`` is a finding
    that needs no second process, and ``error`` says why the class cannot be checked.
    """

    result: str = ""
    snapshot: str = ""
    changes: dict[str, str] = {}  # noqa: RUF012 - never changed
    used: dict[str, str] = {}  # noqa: RUF012 - as above
    fault: str = ""
    error: str = ""


class _Finding(Exception):  # noqa: N818 - not an error of this program
    """The service breaks a rule for replicas: for example, a query changes the state."""


class _Replayer:
    """Runs calls on a replica of ``cls``, and keeps the state after the last call, both as texts by
    path and as a snapshot.
    """

    def __init__(
        self, cls: type, surroundings: Surroundings, time_ms: int, *, restores: bool
    ) -> None:
        self._service = service_of(cls)
        self._surroundings = surroundings
        self._restores = restores
        self._slot, self._time_ms = 1, time_ms
        self._outline: dict[str, Leaf] = {}
        self._snapshot = b""
        self._previous: ServiceMachine | None = None

    def start(self) -> ReplayStep:
        """Run ``__init__``, and raise TRex and the service to the highest levels that they know.

        Returns the record of this step, to compare with another process's.
        """
        with self._surroundings.watching() as used:
            self._machine = self._new_machine()
        self._machine.apply(1, self._machine.level_command(self._machine.level_known))
        self._machine.apply(1, self._machine.service_level_command(self._service.level_known))
        return self._step("", used, is_command=True)

    def skip_to(self, calls: int) -> None:
        """Move the slot and the time on to where they are after this many calls."""
        self._slot, self._time_ms = calls + 1, self._time_ms + 1001 * (calls + 1 - self._slot)

    def call(self, request: bytes, *, is_command: bool) -> ReplayStep:
        """Run one encoded call, and return the record of its result and of the state after it.

        Raises ``ServiceError`` if the method raises ``NameError``: this process may lack a part of
        the module.
        """
        self._slot, self._time_ms = self._slot + 1, self._time_ms + 1001
        with self._surroundings.watching() as used:
            # A restart resets global variables, and a restore does not. Running the call on the
            # previous machine too changes them a second time, so that a service that depends on a
            # global variable differs.
            for machine in filter(None, (self._previous, self._machine)):
                data = machine.apply(self._slot, request) if is_command else machine.query(request)
        result = decode_call_result(data)
        if isinstance(result, Raised) and result.name == "NameError":
            raise ServiceError(
                f"it raised NameError: {result.message}. Define that name at the top level of the "
                "module, outside of `if __name__ == '__main__'`"
            )
        return self._step(_text_of_result(data), used, is_command=is_command)

    def _new_machine(self) -> ServiceMachine:
        machine = ServiceMachine(self._service.cls)
        machine.slot_time_ms = lambda: self._time_ms
        machine.writer.may_fall_back = False
        return machine

    def _step(self, result: str, used: dict[str, str], *, is_command: bool) -> ReplayStep:
        before, old = self._outline, self._snapshot
        self._outline = after = outline_of(self._attributes(self._machine))
        paths = [] if is_command else differing(before, after)
        if sure := self._without_caches(paths):
            raise self._query_writes(sure, before)
        self._snapshot = self._take_snapshot(used)
        if not is_command and self._snapshot != old:
            raise self._query_writes(paths, before)
        if self._restores:
            self._restore()
        changes = {path: leaf.text for path, leaf in after.items() if before.get(path) != leaf}
        return ReplayStep(result, hashlib.blake2b(self._snapshot).hexdigest(), changes, used)

    def _attributes(self, machine: ServiceMachine) -> dict[str, object]:
        found = {name: getattr(machine.instance, name, None) for name in self._service.attributes}
        found |= attributes_of(machine.instance)
        initial = self._service.initial
        not_state = initial.ignored.difference(initial.databases)
        return {name: value for name, value in found.items() if name not in not_state}

    def _without_caches(self, paths: list[str]) -> list[str]:
        """``paths`` into the state, without those that may be caches.

        A class with its own snapshot may keep caches under private names. With ``state_form =
        "objects"``, only the snapshot knows what is a cache.
        """
        if self._service.asks_for_objects:
            return []
        own = self._service.has_own_snapshot
        return [path for path in paths if not (own and "._" in f".{path}")]

    def _take_snapshot(self, used: dict[str, str]) -> bytes:
        try:
            if not self._service.has_own_snapshot:
                return b"".join(self._machine.snapshot())
            with self._surroundings.watching() as more:
                chunks = self._machine.snapshot()
            used.update(more | used)
            return b"".join(chunks)
        except StateUnwritable as error:
            raise _Finding(f"no snapshot can be made:\n  {error}") from error

    def _restore(self) -> None:
        self._previous, self._machine = self._machine, self._new_machine()
        try:
            self._machine.restore(self._snapshot)
        except StateError as error:
            raise _Finding(f"its snapshot cannot be restored: {error}") from error
        old, new = self._attributes(self._previous), self._attributes(self._machine)
        self._outline, live, faults = outline_of(new), {}, []
        # Any other snapshot has been verified. A class's own snapshot may choose other types and
        # order.
        if self._service.has_own_snapshot:
            live = outline_of({k: v for k, v in old.items() if not _equal(v, new.get(k))})
        paths = [path for path in differing(live, self._outline) if path in live]
        for path in self._without_caches(paths):
            was, now = live.get(path, _ABSENT), self._outline.get(path, _ABSENT)
            shown = contrast(was.text, now.text)
            faults.append(
                f"{self._title(path)} is {shown[0]}, and restored {shown[1]}. Keep it in "
                "snapshot() and restore()"
            )
        if faults:
            raise _Finding("\n  ".join(["a restored replica differs:", *faults[:FAULTS_MAX]]))
        self._snapshot = self._take_snapshot({})

    def _query_writes(self, paths: list[str], before: dict[str, Leaf]) -> _Finding:
        what = "the bytes of the snapshot"
        if paths:
            old, new = contrast(*(o.get(paths[0], _ABSENT).text for o in (before, self._outline)))
            what = f"{self._title(paths[0])} from {old} to {new}"
        return _Finding(
            f"the query has changed {what}. Only one replica runs a query, so it must not change "
            "the state. Mark the method with @command, or leave the state as it is"
        )

    def _title(self, path: str) -> str:
        return f"{self._service.cls.__name__}.{path}"


class _BucketsReplayer:
    """As :class:`_Replayer` for a sharded class, with one replayer for each bucket that a call has
    named. One more replayer stands for all other buckets.
    """

    def __init__(self, new: Callable[[], _Replayer]) -> None:
        self._new = new
        self._buckets: dict[int | None, _Replayer] = {None: new()}
        self._calls = 0

    def start(self) -> ReplayStep:
        """Run ``__init__`` for the replayer that stands for the buckets without a call."""
        return self._buckets[None].start()

    def call(self, request: bytes, *, is_command: bool) -> ReplayStep:
        """Run one call in the call's bucket, or a query without a key in each bucket.

        Returns the buckets' records of result and state, joined into one.
        """
        call, steps = decode_request(request), []
        assert isinstance(call, ServiceCall)
        if call.bucket not in self._buckets:
            self._buckets[call.bucket] = self._new()
            steps.append(self._buckets[call.bucket].start())
        for bucket in self._buckets if call.bucket is None else [call.bucket]:
            replayer = self._buckets[bucket]
            replayer.skip_to(self._calls)
            named = msgspec.structs.replace(call, bucket=bucket)
            steps.append(replayer.call(encode_request(named), is_command=is_command))
        self._calls += 1
        return ReplayStep(
            ", ".join(step.result for step in steps if step.result),
            "".join(step.snapshot for step in steps),
            {path: text for step in steps for path, text in step.changes.items()},
            {cause: place for step in steps for cause, place in step.used.items()},
        )


def _equal(one: object, other: object) -> bool:
    with suppress(Exception):  # such as arrays, which compare by element
        return bool(one == other)
    return False


def _text_of_result(data: bytes) -> str:
    """A result as voters compare it: without the text of an exception."""
    result = decode_call_result(data)
    if isinstance(result, Returned):
        with suppress(TypeError, ValueError):  # an object as a key, or a very long integer
            return repr(decode_untyped(result.value))
        return repr(result.value)
    return f"the exception {result.name}" if isinstance(result, Raised) else "lost"


def _steps(job: ReplayJob, variant: int) -> Iterator[ReplayStep]:
    surroundings = Surroundings(variant)
    StateWriter.forks = False
    try:
        cls = load_class(job.source)
        surroundings.enclose(cls)
        new = partial(_Replayer, cls, surroundings, job.time_ms, restores=bool(variant))
        replayer = _BucketsReplayer(new) if service_of(cls).keys else new()
        yield replayer.start()
        for request, is_command in job.calls:
            yield replayer.call(bytes.fromhex(request), is_command=is_command)
    except _Finding as finding:
        yield ReplayStep(fault=str(finding))
    except ServiceError as error:
        yield ReplayStep(error=str(error))


def _end_with_parent(lifeline: int) -> None:
    os.read(lifeline, 1)
    os.killpg(os.getpid(), signal.SIGKILL)


def main() -> None:
    """Run the calls in the job file that ``sys.argv`` names, and write a JSON line about each."""
    job_file, out_file, variant = sys.argv[1:]
    fields: list[Any] = json.loads(Path(job_file).read_text())
    job = ReplayJob(ClassSource(*fields[0]), *fields[1:])
    signal.alarm(math.ceil(job.deadline_s) + 5)  # for a loop in C, which no thread can interrupt
    threading.Thread(target=_end_with_parent, args=(os.dup(0),), daemon=True).start()
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    with Path(out_file).open("w") as out:
        for step in _steps(job, int(variant)):
            print(json.dumps(step), file=out, flush=True)
    os._exit(0)  # without waiting for threads that the service's module has started


if __name__ == "__main__":
    main()
