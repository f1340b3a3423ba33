"""The check that replicas of a service stay equal: the same calls in processes that differ."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

import trex_paxos.runtime  # noqa: F401 - on Windows it says what is needed
from trex_paxos.core.errors import BaseTrexError
from trex_paxos.runtime.processes.executable import python_executable
from trex_paxos.runtime.system.paths import exists
from trex_paxos.service import ServiceError
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.testing import surroundings
from trex_paxos.service.testing.call_lists import CallList, listed_calls
from trex_paxos.service.testing.class_source import StatementSkipped, source_of
from trex_paxos.service.testing.outline import contrast
from trex_paxos.service.testing.replay import IN_CHILD, ReplayJob, ReplayStep

PROCESSES_MAX: Final = 16
"""Two processes may get the same random outcome.

So a service that uses randomness or a clock runs in this many processes.
"""

_UNKNOWN_CAUSE: Final = (
    "it depends on something outside its state and arguments, such as a global variable, an "
    "address in memory, the local time zone or a file, or on something that a snapshot loses"
)


class NotDeterministic(AssertionError, BaseTrexError):  # noqa: N818 - a finding, not an error of the program
    """Replicas of a service would differ. The message names the call, the value and the cause."""


def check_deterministic(service: type, calls: CallList, *, deadline_s: float = 60.0) -> None:
    """Run ``calls`` on the class ``service`` in processes with other hash seeds, clocks and random
    seeds. One process keeps the same instance, and the other process is restored from a snapshot
    after every call.

    ``calls`` is a list such as ``[("deposit", "ann", 5), ("balance", {"name": "ann"})]``, or a
    function that makes the calls on the function's argument. A sharded class gets an instance for
    each bucket.

    Raises :class:`NotDeterministic` for the first call after which results or states differ, a
    query has changed the state, or the state does not survive a snapshot. Raises ``ServiceError``
    if the class cannot work or be imported, ``TypeError`` for a bad call, and ``TimeoutError``
    after ``deadline_s`` seconds.

    A dict at the end of a call holds keyword arguments, unless the method takes that dict as an
    argument. In a function, all calls return None. A class that uses a clock or randomness runs in
    up to 16 processes, because two processes may get the same random outcome.
    """
    __tracebackhide__ = True  # pytest shows the caller's line
    if IN_CHILD in os.environ:
        raise StatementSkipped
    if not 0 < deadline_s <= 1e6:
        raise ValueError(f"deadline_s must be above 0 and at most 1000000, not {deadline_s!r}")
    listed = listed_calls(service_of(service), calls)
    requests = [(call.request.hex(), call.is_command) for call in listed]
    job = ReplayJob(source_of(service), requests, time.time_ns() // 10**6, deadline_s)
    titles = ["__init__", *(f"call {n}, {call.text}" for n, call in enumerate(listed, 1))]
    with tempfile.TemporaryDirectory(prefix="trex-determinism-") as folder:
        check = _Comparison(service.__name__, titles, job, Path(folder))
        first, second = check.run((0, 1))
        check.compare(first, second)
        if any(step.used.keys() - surroundings.CERTAIN for step in first.steps):
            for variant in range(2, PROCESSES_MAX, 2):
                for other in check.run((variant, variant + 1)):
                    check.compare(first, other)


class _Replayed:
    """What one process did. ``code`` is the exit code, or None if the process ran out of time."""

    def __init__(self, out: Path, code: int | None) -> None:
        lines = out.read_text().split("\n")[:-1] if exists(out) else []
        self.steps = [ReplayStep(*json.loads(line)) for line in lines]
        self.code = code
        with out.with_suffix(".log").open("rb") as log:
            log.seek(max(0, log.seek(0, os.SEEK_END) - 2000))
            self.output = log.read().decode(errors="replace")


class _Comparison:
    """One check that the class ``name`` behaves equally in several processes.

    ``titles`` name the steps: ``__init__`` and each call.
    """

    def __init__(self, name: str, titles: list[str], job: ReplayJob, folder: Path) -> None:
        self._name = name
        self._titles = titles
        self._job = job
        self._end_s = time.monotonic() + job.deadline_s
        self._job_file = folder / "job.json"
        self._job_file.write_text(json.dumps(job))

    def run(self, variants: Sequence[int]) -> list[_Replayed]:
        """Run the calls in one process for each of ``variants``, side by side.

        A variant's number chooses the hash seed, clock and random seed of the process. Returns each
        process's steps and exit code, which is None if the deadline came first.
        """
        outs = [self._job_file.with_name(f"{variant}.out") for variant in variants]
        codes: list[int | None] = []
        with ExitStack() as stack:
            for child in [
                stack.enter_context(each) for each in map(self._child, variants, outs, strict=False)
            ]:
                try:
                    codes.append(child.wait(max(0.0, self._end_s - time.monotonic())))
                except subprocess.TimeoutExpired:
                    codes.append(None)
        return list(map(_Replayed, outs, codes, strict=False))

    @contextmanager
    def _child(self, variant: int, out: Path) -> Iterator[subprocess.Popen[bytes]]:
        variables = {
            **surroundings.environment(variant),
            "PYTHONPATH": os.pathsep.join(self._job.source.path),
            IN_CHILD: "1",
        }
        arguments = ("trex_paxos.service.testing.replay", self._job_file, out, str(variant))
        with (
            out.with_suffix(".log").open("wb") as log,
            subprocess.Popen(
                [python_executable(), "-P", "-m", *arguments],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=log,
                env=os.environ | variables,
                start_new_session=True,
            ) as child,
        ):
            try:
                yield child
            finally:
                with suppress(ProcessLookupError, PermissionError):
                    os.killpg(child.pid, signal.SIGKILL)  # also what the service has started
                child.wait()

    def compare(self, first: _Replayed, second: _Replayed) -> None:
        """Raise for the first step at which the two processes differ (:class:`NotDeterministic`),
        or one has failed (``ServiceError``), crashed (``ChildProcessError``) or run out of time
        (``TimeoutError``).
        """
        __tracebackhide__ = True
        for number, title in enumerate(self._titles):
            steps = [each.steps[number] for each in (first, second) if number < len(each.steps)]
            for step in steps:
                if step.error:
                    raise ServiceError(f"{title}: {step.error}" if number else step.error)
            found = next((step.fault for step in steps if step.fault), "")
            if not found and len(steps) < 2:
                raise self._unfinished(min(first, second, key=lambda each: len(each.steps)))
            if found := found or self._difference(*steps):
                raise NotDeterministic(f"{self._name} is not deterministic. After {title}, {found}")

    def _difference(self, one: ReplayStep, other: ReplayStep) -> str:
        found = []
        if one.snapshot != other.snapshot:
            for path in {**one.changes, **other.changes}:
                texts = [step.changes.get(path, "unchanged") for step in (one, other)]
                if texts[0] != texts[1]:
                    found.append(_in_each(f"{self._name}.{path}", *texts))
                    break
            else:
                changed = "".join(
                    f" The call changed {self._name}.{p}." for p in [*one.changes][:1]
                )
                found.append(f"the bytes of the snapshots differ.{changed}")
        if one.result != other.result:
            found.append(_in_each("the result", one.result, other.result))
        if not found:
            return ""
        used = other.used | one.used
        likely = _UNKNOWN_CAUSE
        if surroundings.UNSEEN_SET in used:
            likely += ". Or it iterates over a set"
        causes = [
            f"it {cause.format(used[cause])}" for cause in surroundings.CAUSES if cause in used
        ]
        return "\n  ".join(
            ["replicas differ:", *found, f"Likely cause: {'. Or '.join(causes) or likely}."]
        )

    def _unfinished(self, replayed: _Replayed) -> Exception:
        done = len(replayed.steps)
        where = self._titles[done] if done else "the import of its module, or __init__"
        if replayed.code in (None, -signal.SIGALRM):
            return TimeoutError(
                f"the check of {self._name} has not ended in {self._job.deadline_s:g} s. It was at "
                f"{where}. If that is no endless loop, give fewer calls or a larger deadline_s"
            )
        return ChildProcessError(
            f"a process that checks {self._name} ended with code {replayed.code} at {where}. Its "
            f"last errors:\n{replayed.output}"
        )


def _in_each(what: str, one: str, other: str) -> str:
    one, other = contrast(one, other)
    return f"{what} is {one} in one process, and {other} in the other."
