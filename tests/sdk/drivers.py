"""Drives the packages for JavaScript and Go alike, so that each scene runs against both.

A *driver* is a small program that reads one JSON command from each line of its input, makes that
call concurrently, and prints its events. A call ends with the event ``done`` and its result, or
with ``failed`` and an error code. The work under a lock prints ``holds``, and ``stop`` when it is
told to stop, but returns only at the command ``finish``, unless it has the option ``isBrief``. With
``writes``, it first writes that key, and fails if that write does. Options have JavaScript's names,
and ``ifHeld`` is the ``number`` of the lock's call.
``follow`` prints ``ring`` for each ring, and the command ``picks`` asks the newest of them.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import threading
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from queue import Empty, SimpleQueue
from tempfile import TemporaryFile

import pytest

HERE = Path(__file__).parent
SDK = HERE.parents[1] / "sdk"
EVENT_S = 45
"""The wait for an event. A mutant must fail before its 60 s are over."""
HOUR_MS = 3_600_000
"""A time that no scene can wait for."""
GO_VARIABLES = {"CC": "gcc", "CGO_ENABLED": "1", "GOPROXY": "off", "GORACE": "atexit_sleep_ms=0"}


def need(*programs: str) -> None:
    if missing := [name for name in programs if not shutil.which(name)]:
        pytest.skip(f"not installed: {', '.join(missing)}")


def build_go(folder: Path, program: Path) -> Path:
    """Build the module in ``folder`` with the race detector."""
    need("go", "gcc")
    command = "go", "build", "-race", "-buildvcs=false", "-o", program
    subprocess.run(command, cwd=folder, env=os.environ | GO_VARIABLES, check=True)
    return program


class Call:
    """A call that may still be running."""

    def __init__(self, driver: Driver, number: int):
        self._driver, self.number = driver, number
        self.events = SimpleQueue()

    def next(self) -> tuple[str, object]:
        try:
            return self.events.get(timeout=EVENT_S)
        except Empty:
            pytest.fail(f"no event within {EVENT_S} s:\n{self._driver.log()}")

    def expect(self, wanted: str):
        """The value of the next event, which must be ``wanted``."""
        event, value = self.next()
        assert event == wanted, (event, value, self._driver.log())
        return value

    def tell(self, command: str, *args: str, **options):
        """Send a command about this call, such as ``abort`` or ``held``, and return the result."""
        return self._driver.do(command, str(self.number), *args, **options)

    def finish(self) -> tuple[str, object]:
        """Let the work return, and wait for the call's last event."""
        self.tell("finish")
        while (event := self.next())[0] == "stop":
            pass
        return event


class Driver:
    def __init__(self, process: subprocess.Popen, errors):
        self._process, self._errors = process, errors
        self._calls: dict[int, Call] = {}
        self._numbers = count()

    def read(self) -> None:
        for line in map(json.loads, self._process.stdout):
            self._calls[line["id"]].events.put((line["event"], line["value"]))

    def start(self, call: str, *args: str, body: object = None, **options) -> Call:
        number = next(self._numbers)
        self._calls[number] = Call(self, number)
        command = {"id": number, "call": call, "args": args, "body": body, "options": options}
        self._process.stdin.write(json.dumps(command).encode() + b"\n")
        self._process.stdin.flush()
        return self._calls[number]

    def do(self, call: str, *args: str, **options):
        return self.start(call, *args, **options).expect("done")

    def error(self, call: str, *args: str, **options) -> str:
        return self.start(call, *args, **options).expect("failed")

    def open(self, *addresses: str, credentials: Path | str = "") -> Driver:
        self.do("open", str(credentials), *addresses)
        return self

    def log(self) -> str:
        return os.pread(self._errors.fileno(), 1 << 20, 0).decode()


@contextmanager
def driving(command: list):
    """Run a driver. Its exit code tells of a crash, or of a data race in Go."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with (
        TemporaryFile() as errors,
        subprocess.Popen(command, env=os.environ | GO_VARIABLES, stderr=errors, **pipes) as process,
    ):
        driver = Driver(process, errors)
        reader = threading.Thread(target=driver.read)
        reader.start()
        try:
            yield driver
            process.stdin.close()
            assert process.wait(EVENT_S) == 0, driver.log()
        finally:
            process.kill()
            reader.join()
