"""Which interpreter runs TRex's child processes when Python is embedded or frozen."""

from __future__ import annotations

import asyncio
import logging
import os
import platform
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.helpers.waiting import SOON_S, until_async
from trex_paxos.runtime.output.logs import event_of, fields_of
from trex_paxos.runtime.processes.executable import NoInterpreterError, python_executable
from trex_paxos.runtime.processes.supervisor import Supervisor

UWSGI = shutil.which("uwsgi")
SUPERVISE = """
import asyncio, logging, pathlib, sys
from trex_paxos.runtime.processes.supervisor import Supervisor

async def main():
    lines = asyncio.Queue()
    child = Supervisor(["child"], logging.getLogger("trex"), "child", {}, hear=lines.put_nowait)
    running = asyncio.create_task(child.run())
    pathlib.Path("heard").write_bytes(await lines.get())
    running.cancel()

asyncio.run(main())
"""


@pytest.fixture
def interpreter(tmp_path, monkeypatch):
    """The interpreter below ``sys.prefix``, in a process that had no Python command line."""
    path = tmp_path / "bin" / "python{}.{}".format(*sys.version_info)
    path.parent.mkdir()
    path.touch()
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(sys, "orig_argv", [])
    return path


@pytest.mark.parametrize("executable", ["/usr/bin/uwsgi-core", "", None])
def test_the_environments_interpreter_replaces_an_unusable_executable(
    interpreter, monkeypatch, executable
):
    monkeypatch.setattr(sys, "executable", executable)
    assert python_executable() == str(interpreter)
    interpreter.unlink()
    with pytest.raises(NoInterpreterError, match=r"Set sys\.executable"):
        python_executable()


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_an_interpreter_with_another_name_is_told_from_a_program_that_embeds_python(
    interpreter, tmp_path, monkeypatch
):
    (running := tmp_path / "server").symlink_to(Path("/proc/self/exe").resolve())
    (wrapper := tmp_path / "wrapper").touch()
    monkeypatch.setattr(sys, "executable", str(wrapper))
    assert python_executable() == str(wrapper)
    monkeypatch.setattr(sys, "executable", str(running))
    assert python_executable() == str(interpreter)
    monkeypatch.setattr(sys, "orig_argv", ["server", "app.py"])
    assert python_executable() == str(running)


def test_a_frozen_program_may_point_sys_executable_at_python(monkeypatch):
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    monkeypatch.setattr(sys, "executable", "/opt/trex/bin/python3")
    assert python_executable() == "/opt/trex/bin/python3"


@pytest.mark.anyio
async def test_a_frozen_program_logs_one_error_and_is_not_started_again(
    tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "shop"))
    monkeypatch.setattr("trex_paxos.runtime.processes.supervisor.RESTART_S_MIN", 0)
    child = Supervisor(["child"], logging.getLogger("trex.voter"), "child", {})
    running = asyncio.create_task(child.run())
    await until_async(lambda: child.is_down)
    for _ in range(100):  # without a delay, each iteration of the loop would allow a restart
        await asyncio.sleep(0)
    assert not running.done()
    running.cancel()
    await asyncio.wait([running])
    (record,) = caplog.records
    assert (record.levelname, event_of(record)) == ("ERROR", "child.ended")
    assert "this program is frozen" in fields_of(record)["why"]


@pytest.mark.skipif(not UWSGI, reason="no uwsgi: pip install uwsgi")
def test_under_uwsgi_a_child_starts_and_finds_the_same_packages(tmp_path):
    its = subprocess.run((UWSGI, "--python-version"), capture_output=True, text=True).stdout
    if tuple(its.split(".")[:2]) != platform.python_version_tuple()[:2]:
        pytest.skip("uwsgi was built for another Python")
    (tmp_path / "app.py").write_text(SUPERVISE)
    (tmp_path / "child.py").write_text("import trex_paxos.version; print('ready'); print('hello')")
    standard = f"{sys.base_prefix}/lib"
    paths = [each for each in sys.path if "-packages" in each or not each.startswith(standard)]
    options = [f"--pythonpath={each}" for each in (*paths, tmp_path) if each]
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    ran = subprocess.run(
        [UWSGI, *options, "--enable-threads", "--pyrun", "app.py"],
        cwd=tmp_path,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=SOON_S,
    )
    assert (tmp_path / "heard").read_text() == "hello\n", ran.stderr
