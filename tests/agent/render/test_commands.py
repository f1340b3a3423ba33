"""The output of a `check` or `then`."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.helpers.waiting import SOON_S
from trex_paxos.agent.render import commands
from trex_paxos.agent.render.commands import (
    CUT_OFF,
    END_BYTES,
    LOGGED_BYTES_MAX,
    OUTPUT_ENDS,
    run_command,
)
from trex_paxos.agent.render.options import FileOptions, RenderError, as_keys


async def test_the_log_gets_all_output_and_the_error_its_end(capfd):
    check = r"seq 50000; printf 'bad --flag\n\033in %s\377' $TREX_FILE >&2; exit 3"
    options = FileOptions(Path("t"), Path("f"), check, spell=as_keys)
    with pytest.raises(RenderError, match="`check` exited with code 3") as raised:
        await run_command(options, "check", Path("draft"))
    end = str(raised.value).partition(OUTPUT_ENDS)[2]
    assert end.endswith("50000 bad --flag in draft\ufffd") and len(end) <= END_BYTES
    assert capfd.readouterr().err.split()[:50000] == [str(n + 1) for n in range(50000)]


TALKATIVE = f"head -c {3 * LOGGED_BYTES_MAX} /dev/zero"


async def test_the_log_gets_only_the_start_of_a_long_output(capfdbinary):
    options = FileOptions(Path("t"), Path("f"), f"{TALKATIVE}; echo bad; exit 1", TALKATIVE)
    await run_command(options, "then", Path("f"))
    assert capfdbinary.readouterr().err == bytes(LOGGED_BYTES_MAX) + CUT_OFF
    with pytest.raises(RenderError, match=f"{OUTPUT_ENDS}bad$"):
        await run_command(options, "check", Path("f"))


async def test_output_is_logged_again_after_the_log_was_blocked(capfd, monkeypatch, tmp_path):
    class BusyOnce:
        def acquire(self, timeout):
            was_busy = (tmp_path / "busy").exists()
            (tmp_path / "busy").touch()
            return was_busy and timeout > 0

        def release(self):
            pass

    monkeypatch.setattr(commands, "_LOGGING", BusyOnce())
    then = f"echo lost; timeout 20 sh -c 'until [ -e {tmp_path}/busy ]; do :; done'; echo kept"
    await run_command(FileOptions(Path("t"), Path("f"), then=then), "then", Path("f"))
    assert capfd.readouterr().err == "kept\n"


RUN = """
import anyio, pathlib, sys
from trex_paxos.agent.render.commands import FileOptions, run_command
here = pathlib.Path()
anyio.run(run_command, FileOptions(here, here, then=sys.argv[1]), "then", here)
"""


def test_a_log_that_nobody_reads_does_not_block_a_command(tmp_path):
    command = [sys.executable, "-c", RUN, TALKATIVE]
    with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE) as process:
        assert process.wait(2 * SOON_S) == 0


def test_a_daemon_blocks_nothing_and_still_logs_after_the_process_has_ended(tmp_path):
    then = "(for n in $(seq 6000); do test -e go && break; sleep 0.01; done; echo alive) &"
    command = [sys.executable, "-c", RUN, then]
    with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE) as process:
        code = process.wait(SOON_S)
        (tmp_path / "go").touch()
        assert (code, process.stderr.read()) == (0, b"alive\n")
