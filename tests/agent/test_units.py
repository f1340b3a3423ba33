"""The guide's lines in a server's unit, with the variables that systemd 252 gives them."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.e2e.docs.fleet_site import SERVER_UNIT, command_of
from tests.helpers.command import Ran
from trex_paxos.agent import control
from trex_paxos.core.metadata.members.conditions import condition_of
from trex_paxos.core.metadata.members.serving import is_suspect

PLANNED = {"SERVICE_RESULT": "success", "MAINPID": "25"}
EXITED = {"SERVICE_RESULT": "success", "EXIT_CODE": "exited", "EXIT_STATUS": "0"}
KILLED = {"SERVICE_RESULT": "signal", "EXIT_CODE": "killed", "EXIT_STATUS": "KILL"}
TIMED_OUT = KILLED | {"SERVICE_RESULT": "timeout"}
NOT_STARTED = {"SERVICE_RESULT": "exit-code"}
SKIPPED = {"SERVICE_RESULT": "exec-condition"}
STOP, END = control.note_stop, control.note_end


@pytest.mark.parametrize("name", ["web", None])
@pytest.mark.parametrize(
    ("calls", "failure"),
    [
        ([(STOP, {})], ""),
        ([(STOP, {}), (STOP, KILLED), (END, KILLED)], ""),
        ([(STOP, PLANNED), (END, EXITED)], ""),
        ([(STOP, PLANNED), (END, TIMED_OUT)], ""),
        ([(END, SKIPPED)], ""),
        ([(END, KILLED), (STOP, {})], ""),
        ([(STOP, KILLED)], "signal (killed KILL)"),
        ([(END, KILLED)], "signal (killed KILL)"),
        ([(STOP, PLANNED | {"SERVICE_RESULT": "oom-kill"})], "oom-kill"),
        ([(STOP, PLANNED), (END, TIMED_OUT), (END, NOT_STARTED)], "exit-code"),
        ([(END, NOT_STARTED), (END, EXITED)], "exit-code"),
    ],
)
def test_which_ends_of_a_server_are_failures(run_dir, name, calls, failure):
    for note, variables in calls:
        note(run_dir, name, variables)
    assert control.is_unlisted(run_dir, "web")
    assert control.failure_of(run_dir, "web") == failure
    control.relist(run_dir, name)
    assert not list(run_dir.iterdir())


def test_no_server_fails_on_an_unlisted_machine(run_dir):
    control.unlist(run_dir, None)
    control.note_end(run_dir, "web", KILLED)
    assert control.failure_of(run_dir, "web") == ""


def run_line(key, variables):
    line = command_of(SERVER_UNIT, key).replace("/opt/trex/bin", str(Path(sys.executable).parent))
    subprocess.run(shlex.split(line), env=os.environ | variables, check=True, timeout=120)


@pytest.mark.parametrize("key", ["ExecStartPost", "ExecStop", "ExecStopPost"])
def test_root_runs_no_code_of_the_server(run_dir, tmp_path, key):
    (tmp_path / "sitecustomize.py").write_text(f"open('{tmp_path}/ran', 'w')")
    run_line(key, KILLED | {"PYTHONPATH": str(tmp_path)})
    assert not (tmp_path / "ran").exists()
    assert bool(control.failure_of(run_dir, "web")) == (key != "ExecStartPost")


@pytest.mark.parametrize(
    ("key", "variables"), [("ExecStop", KILLED), ("ExecStop", EXITED), ("ExecStopPost", KILLED)]
)
def test_a_crash_is_a_failure_until_the_server_is_back(machine, trex_client, key, variables):
    server = machine.server("web", grace="2m", check_failures=1000)
    machine.start()
    machine.wait(web="up")
    server.stop()
    run_line(key, variables)
    machine.wait(web="failing")
    crashed = trex_client.member("web")
    assert "the server has failed" in condition_of(crashed).error and not is_suspect(crashed)
    assert "the server has failed" in machine.row("web")["error"]
    assert "member web" in Ran("agent", "status", "--fail-on-warning").err
    machine.until(lambda: "out of order" in Ran("status").out)
    machine.do("relist", "web")
    machine.do("reload")
    machine.until(lambda: "refused" in machine.row("web")["error"])
    assert trex_client.member("web") == crashed
    server.start()
    machine.wait(web="up")


@pytest.mark.parametrize("stop", [PLANNED, EXITED], ids=["with a process", "without one"])
def test_a_stop_is_quiet_but_not_a_failed_start_after_it(machine, run_dir, trex_client, stop):
    server = machine.server("web", grace="2m")
    machine.start()
    machine.wait(web="up")
    run_line("ExecStop", stop)
    server.stop()
    run_line("ExecStopPost", TIMED_OUT if stop is PLANNED else EXITED)
    assert control.failure_of(run_dir, "web") == ""
    assert condition_of(trex_client.member("web")).why == "stopped"
    run_line("ExecStopPost", NOT_STARTED)
    machine.wait(web="failing")
    machine.do("unlist", "web")
    assert condition_of(trex_client.member("web")).why == "stopped"
