"""The programs and commands of the engine's guide."""

import ast
import inspect
import json
import os
import re
import runpy
import shutil
import sys
from contextlib import closing
from pathlib import Path
from uuid import uuid4

import pytest

from tests.conftest import ROOT
from tests.core.engine.group import Group, Tape, replayed
from tests.helpers.postgres import needs_postgres, postgres
from tests.helpers.readme import blocks, run_block
from trex_paxos.admin.ports import PortBlock
from trex_paxos.engine import (
    Engine,
    EngineFailedError,
    FileStorage,
    MemoryNetwork,
    SqliteStorage,
    TooOld,
    format_storage,
    open_engine,
    salvage,
)

GUIDE = ROOT / "docs" / "engine.md"
EXAMPLES = ROOT / "examples" / "engine"
WALK = EXAMPLES / "README.md"


def snippet(word):
    (block,) = [block for block in blocks("python", GUIDE) if word in block]
    return block


async def run(code, mode="exec", /, **names):
    """Run code of the guide. Returns the value of an expression, or else all variables."""
    result = eval(compile(code, GUIDE, mode, ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)
    result = await result if inspect.isawaitable(result) else result
    return result if mode == "eval" else names


def alone(storage):
    return open_engine(Tape(), storage, MemoryNetwork().endpoint(1), tick_s=0.002)


async def test_a_voter_runs(tmp_path):
    with SqliteStorage(tmp_path / "voter") as storage:
        format_storage(storage, uuid4(), voter=1, voters=[1])
        given = {"machine": Tape(), "storage": storage, "network": MemoryNetwork().endpoint(1)}
        code = snippet('b"a command"').replace("deadline_s=5", "deadline_s=60")
        assert (await run(code, open_engine=open_engine, **given))["result"] == b"9"


@pytest.mark.e2e
def test_the_first_program_is_the_example_and_prints_what_the_guide_says(tmp_path):
    program = (EXAMPLES / "counter.py").read_text()
    assert program.strip().endswith(snippet("class Counter"))
    assert len([line for line in snippet("class Counter").splitlines() if line]) <= 32
    (script,) = blocks("sh", GUIDE)
    script = f"""
        exec 3< <(trap 'kill $(jobs -p); wait' EXIT; {script}
        read -r <stop)
        head -n 2 <&3; echo >stop; cat <&3
    """
    os.mkfifo(tmp_path / "stop")
    with closing(PortBlock()) as block:
        for voter in (1, 2, 3):
            program = program.replace(f":700{voter}", f":{block.ports[voter]}")
        (tmp_path / "counter.py").write_text(program)
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        output = run_block(script, tmp_path, PATH=path)
    assert [line for line in output.splitlines() if line.isdigit()] == ["40", "42"], output
    with FileStorage(tmp_path / "voter-3") as storage:
        assert not replayed(storage.load()), "SIGTERM closes the voter"


async def test_many_changes_are_one_command():
    apply = (await run(snippet("self.change"), json=json))["apply"]
    group = Group(machine=type("Batches", (Tape,), {"apply": apply, "change": staticmethod(abs)}))
    assert group.submit(1, json.dumps([-1, 2]).encode()) == b"[1, 2]"


async def test_each_kind_of_state_founds_a_cluster(tmp_path):
    table = GUIDE.read_text().partition("| the state is |")[2].partition("\n\n")[0]
    imported, backup, salvaged = re.findall("`(.+?)`", table)
    machine = Tape()
    machine.data = b"data"
    states = [await run(imported, "eval", machine=machine)]
    with SqliteStorage(tmp_path / "old") as old:
        format_storage(old, uuid4(), voter=1, voters=[1])
        async with alone(old) as voter:
            await voter.submit(b"data", 60)
            states.append(await run(backup, "eval", voter=voter))
        states.append(await run(salvaged, "eval", salvage=salvage, machine=Tape(), storages=[old]))

    for number, state in enumerate(states):
        group = Group(cluster=uuid4())
        for voter in group.founders:
            with SqliteStorage(tmp_path / f"{number}-{voter}") as storage:
                given = {"storage": storage, "new_id": group.cluster, "voter": voter}
                given["highest"] = 7 << 32
                await run(snippet("new_id"), format_storage=format_storage, state=state, **given)
                group.disks[voter] = storage.load()
            group.start(voter)
        assert group.read(3) == b"data"
        assert group[3].applied > 8 << 32


class Keys:
    """A machine that lacks only the guide's ``apply``."""

    def __init__(self):
        self.keys = set()

    def query(self, _query):
        return "".join(sorted(self.keys)).encode()

    def snapshot(self):
        return [self.query(b"")]

    def restore(self, data):
        self.keys = set(data.decode())


async def program(version):
    code = snippet("TooOld").replace("version > 2", f"version > {version}")
    return type("Keys", (Keys,), {"apply": (await run(code, json=json, TooOld=TooOld))["apply"]})


async def test_a_new_command_stops_only_the_voter_that_was_not_upgraded():
    old, new = await program(1), await program(2)
    group = Group(machine=old)
    group.submit(1, b'[1, "add", "a"]')
    group.submit(1, b'[1, "add", "b"]')
    for bad in (b"no JSON", b'[1, "remove", "b"]', b'["2", "remove", "b"]'):
        assert group.answer(1, group[1].submit(bad)).error.ran
    group.machine = new
    for voter in (1, 2):
        group.start(voter)
    group.paused = {3}
    group.submit(1, b'[2, "remove", "a"]')

    group.paused = set()
    with pytest.raises(
        EngineFailedError, match=r"command of version 2.*upgrade it on this machine"
    ):
        group.read(3)
    group.start(3)
    assert group.read(3) == b"b"
    group.submit(1, b'[1, "add", "c"]')  # its write also stores that the new command is committed
    with pytest.raises(TooOld):
        Engine(old(), group.disks[3])


def test_three_engines_in_one_loop(capsys):
    runpy.run_path(str(EXAMPLES / "one_loop.py"))
    assert f"prints `{capsys.readouterr().out.strip()}`" in WALK.read_text()


@pytest.mark.e2e
def test_the_reader_kills_the_leader_and_replaces_its_disk(tmp_path):
    shutil.copy(EXAMPLES / "key_value.py", tmp_path)
    *steps, lose_a_majority, stop = blocks("sh", WALK)
    stop_at_failure = "trap 'kill -9 $(jobs -p) 2>/dev/null || :' EXIT"
    needs_the_new_vote = """
        kill -9 ${pids[$other]}; unset pids[$other]
        ask $lost /keys/shape -X PUT -d round
        ask $lost /keys/shape
    """
    steps += [needs_the_new_vote, lose_a_majority, "test -s backup"]
    steps += ["ask 3 /keys/last -X PUT -d write", stop, "wait"]
    script = "\n".join([stop_at_failure, *steps])
    with closing(PortBlock()) as block:
        for voter in (1, 2, 3):
            script = script.replace(f":800{voter}", f":{block.ports[voter]}")
        script = script.replace("8000 +", f"{block.ports[0]} +")
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        output = run_block(script, tmp_path, PATH=path, no_proxy="127.0.0.1")
    values = [line for line in output.splitlines() if line.startswith('"')]
    assert values == ['"green"', '"green"', '"large"', '"round"', '"green"'], output
    assert "Traceback" not in output
    with SqliteStorage(tmp_path / "voter-3.db") as storage:
        assert not replayed(storage.load()), "SIGTERM closes the voter"


@pytest.mark.e2e
@pytest.mark.full
@needs_postgres
def test_the_storage_in_postgresql_passes(monkeypatch, capsys):
    with postgres() as url:
        monkeypatch.setenv("DATABASE_URL", url)
        runpy.run_path(str(EXAMPLES / "postgres_storage.py"), run_name="__main__")
    assert "The storage has passed" in capsys.readouterr().out
