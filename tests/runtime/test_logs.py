"""All that a process writes to a non-terminal is JSON, and closed connections are no errors."""

import asyncio
import json
import logging
import subprocess
import sys

import pytest

from tests.voters.here import SOON_S
from trex_paxos.runtime.output.logs import fields_of
from trex_paxos.runtime.processes.supervisor import Supervisor

NOISY = """
import asyncio, logging, socket, sys, threading, warnings
from trex_paxos.runtime.output.logs import log_to_stderr
from trex_paxos.runtime.processes.process import serve

log = logging.getLogger("trex.voter")
log_to_stderr(log, voter=7)
log_to_stderr(logging.getLogger("uvicorn.error"), logging.ERROR)
logging.getLogger("trex.other").info("other.thing.happened")
logging.getLogger("trex.other").debug("other.thing.hidden")
logging.getLogger("uvicorn.error").warning("hidden")
logging.getLogger("uvicorn.error").error("two\\n%s", "lines")
warnings.warn("old")
thread = threading.Thread(target=lambda: {}["in a thread"])
thread.start()
thread.join()

class Broken:
    def __del__(self):
        raise KeyError("in a destructor")
Broken()

async def main():
    loop = asyncio.get_running_loop()
    loop.create_future().set_exception(KeyError("nobody awaits"))
    loop.create_future().set_exception(ConnectionResetError())
    here, there = socket.socketpair()
    transport, _ = await loop.create_connection(asyncio.Protocol, sock=here)
    there.close()
    for _ in range(10):
        transport.write(b"late")
    await asyncio.sleep(0)
__import__(sys.argv[1]).run(main())

def opened():
    raise ValueError("refused")
serve("trex-voter", log, {}, opened, lambda _error: 1)
raise KeyError("at the top")
"""


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_each_line_is_one_event(loop):
    pytest.importorskip(loop)
    command = [sys.executable, "-c", NOISY, loop]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=SOON_S)
    lines = [json.loads(line) for line in ran.stderr.splitlines()]
    expected = [
        ("other.thing.happened", ""),
        ("library.message.logged", "two\nlines"),
        ("library.message.logged", "UserWarning: old"),
        ("process.error.uncaught", "in a thread"),
        ("process.error.uncaught", "in a destructor"),
        ("library.message.logged", "nobody awaits"),
        ("voter.run.ended", "refused"),
        ("process.error.uncaught", "at the top"),
    ]
    for line, (event, why) in zip(lines, expected, strict=True):
        assert (line["event"], line["voter"]) == (event, 7) and why in line.get("why", ""), line


CHILD = """
import logging, sys
from trex_paxos.runtime.output.logs import log_event, log_to_stderr
print("no JSON", file=sys.stderr, flush=True)
log = logging.getLogger("trex.voter")
log_to_stderr(log)
log_event(log, logging.DEBUG, "child.work.began", {"slot": 3})
sys.stdin.read()
log_event(log, logging.ERROR, "child.work.ended", {})
"""


async def test_the_child_of_another_program_logs_through_its_logging(tmp_path, monkeypatch, capfd):
    (tmp_path / "child.py").write_text(CHILD)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setattr(logging.getLogger(), "handlers", [])
    monkeypatch.setattr("trex_paxos.runtime.processes.supervisor.END_S_MAX", SOON_S)
    records = asyncio.Queue()
    handler = logging.Handler()
    handler.emit = records.put_nowait
    logger = logging.Logger("trex.voter", logging.DEBUG)  # noqa: LOG001 - unknown to other tests
    logger.addHandler(handler)
    running = asyncio.create_task(Supervisor(["child"], logger, "child", {"voter": 1}).run())
    async with asyncio.timeout(SOON_S):
        seen = [await records.get(), await records.get()]
        running.cancel()
        await asyncio.wait([running])
    seen.append(records.get_nowait())
    assert [(each.levelname, each.getMessage(), fields_of(each)) for each in seen] == [
        ("WARNING", "process.output.written", {"voter": 1, "why": "no JSON"}),
        ("DEBUG", "child.work.began", {"voter": 1, "slot": 3}),
        ("ERROR", "child.work.ended", {"voter": 1}),
    ]
    assert capfd.readouterr().err == ""


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_child_that_has_closed_its_input_is_told_nothing(loop, tmp_path, monkeypatch, caplog):
    (tmp_path / "deaf.py").write_text("import os, time; os.close(0); time.sleep(99)")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setattr("trex_paxos.runtime.processes.supervisor.END_S_MAX", 0.01)

    async def main():
        child = Supervisor(["deaf"], logging.getLogger("trex.voter"), "child", {})
        running = asyncio.create_task(child.run())
        try:
            async with asyncio.timeout(SOON_S):
                while child._process is None or not child._process.stdin.is_closing():
                    child.report(b"line\n")
                    await asyncio.sleep(0.01)
            for _ in range(10):
                child.tell(b"line\n")
                child.report(b"line\n")
                await asyncio.sleep(0)
        finally:
            running.cancel()
            await asyncio.wait([running])

    pytest.importorskip(loop).run(main())
    assert not caplog.records
