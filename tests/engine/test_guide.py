"""The programs and commands of the guide "Paxos with your own I/O"."""

import os
import runpy
import shutil
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.conftest import ROOT
from tests.postgres import needs_postgres, postgres
from tests.readme import blocks, run_block
from trex_paxos.dashboard.admin.ports import PortBlock

GUIDE = ROOT / "docs" / "guides" / "engine.md"
EXAMPLES = ROOT / "examples" / "engine"


def test_the_guide_shows_the_programs_as_they_are():
    loop, _, network, storage = blocks("python", GUIDE)
    assert loop == (EXAMPLES / "one_loop.py").read_text().strip()
    assert network in (EXAMPLES / "key_value.py").read_text()
    assert storage == (EXAMPLES / "postgres_storage.py").read_text().strip()


def test_three_engines_in_one_loop(capsys):
    runpy.run_path(str(EXAMPLES / "one_loop.py"))
    assert f"It prints `{capsys.readouterr().out.strip()}`" in GUIDE.read_text()


@pytest.mark.e2e
def test_the_reader_kills_the_leader_and_replaces_its_disk(tmp_path):
    shutil.copy(EXAMPLES / "key_value.py", tmp_path)
    *steps, stop = blocks("sh", GUIDE)
    stop_at_failure = "trap 'kill -9 $(jobs -p) 2>/dev/null || :' EXIT"
    needs_the_new_vote = """
        kill -9 ${pids[$other]}; unset pids[$other]
        ask $lost /keys/shape -X PUT -d round
        ask $lost /keys/shape
    """
    script = "\n".join([stop_at_failure, *steps, needs_the_new_vote, stop, "wait"])
    with closing(PortBlock()) as block:
        for voter in (1, 2, 3):
            script = script.replace(f":800{voter}", f":{block.ports[voter]}")
        script = script.replace("8000 +", f"{block.ports[0]} +")
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        output = run_block(script, tmp_path, PATH=path, no_proxy="127.0.0.1")
    values = [line for line in output.splitlines() if line.startswith('"')]
    assert values == ['"green"', '"green"', '"large"', '"round"'], output
    assert "Traceback" not in output


@pytest.mark.e2e
@pytest.mark.full
@needs_postgres
def test_the_storage_in_postgresql_passes(monkeypatch, capsys):
    with postgres() as url:
        monkeypatch.setenv("DATABASE_URL", url)
        runpy.run_path(str(EXAMPLES / "postgres_storage.py"), run_name="__main__")
    assert "The storage has passed" in capsys.readouterr().out
