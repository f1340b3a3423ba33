"""Importing machine events: each row is applied once and in order, despite any interruption."""

from __future__ import annotations

import bz2
import gzip
import hashlib
import lzma
import os
import signal
import subprocess
import sys
import threading
from contextlib import asynccontextmanager
from functools import partial

import anyio
import pytest

from tests.cli.importers.rows import row_command
from tests.helpers.credentials import folder
from tests.voters.fake_gateway import Do, FakeCluster
from trex_paxos.cli.importers import machine_events
from trex_paxos.cli.importers.common import ImportRefusedError, ImportStoppedError
from trex_paxos.cli.importers.machine_events import commands, examine, import_file
from trex_paxos.core.metadata.commands import (
    BytesPut,
    ConfigList,
    ConfigPut,
    LevelRaise,
    MemberJoin,
    MemberLeave,
    MemberList,
    MemberUpdate,
    decode_command,
    decode_question,
    encode_command,
)
from trex_paxos.core.wire.messages import Kind, RefusalReason
from trex_paxos.voters import open_driver

pytestmark = pytest.mark.anyio

FLAPPING = (b"4246147567", b"567616", b"6201459631")
"""The machines that come and go most often in the recorded trace."""


@pytest.fixture(scope="session")
def few(google_trace, tmp_path_factory):
    """All rows of three machines, 753 of them, compressed."""
    with gzip.open(google_trace) as rows:
        lines = [line for line in rows if line.split(b",")[1] in FLAPPING]
    path = tmp_path_factory.mktemp("trace") / "few.csv.gz"
    path.write_bytes(gzip.compress(b"".join(lines)))
    return path


def expected(path) -> list[bytes]:
    return [command for _, command in commands(examine(path), 1)]


def members_only(fake: FakeCluster) -> list[bytes]:
    member = (MemberJoin, MemberLeave, MemberUpdate)
    return [each for each in fake.applied if isinstance(decode_command(each), member)]


async def run_import(fake: FakeCluster, path, *, in_flight=64, deadline_s=5.0):
    told: list[tuple[int, int]] = []
    imported = await import_file(
        fake.config,
        folder(fake.config),
        examine(path),
        in_flight_max=in_flight,
        deadline_s=deadline_s,
        told=lambda done, rows: told.append((done, rows)),
    )
    return imported, told


async def stop_after(fake: FakeCluster, path, rows: int, script) -> None:
    """An import that gets no further than ``rows`` rows with ``script``. Its deadline is longer
    each time: a busy machine may get nowhere within a short one."""
    fake.script = script
    for deadline_s in (0.3, 3.0, 30.0):
        with pytest.raises(ImportStoppedError) as stopped:
            await run_import(fake, path, deadline_s=deadline_s)
        if f"after {rows} of " in str(stopped.value):
            break
    assert f"after {rows} of {examine(path).rows} rows" in str(stopped.value)
    await fake.all_gone()  # what is still on its way must meet ``script``, too
    fake.script = lambda _voter, _submit: Do.APPLY


# --- rows -----------------------------------------------------------------------------------


def test_rows_become_commands_as_the_file_says():
    assert row_command(b"0,5,0,HofL=,0.5,0.2493\n") == MemberJoin(
        "5", attributes={"platform": "HofL=", "cpus": "0.5", "memory": "0.2493"}
    )
    assert row_command(b"9,7,0,x,,\r\n") == MemberJoin(
        "7", attributes={"platform": "x", "cpus": "", "memory": ""}
    )
    assert row_command(b"9,6457070948,1,x,1,.25") == MemberLeave("6457070948")
    assert row_command(b"9,5,2,x,1,0.25\n") == MemberUpdate(
        "5", attributes={"platform": "x", "cpus": "1", "memory": "0.25"}
    )


@pytest.mark.parametrize(
    ("line", "why"),
    [
        (b"\n", "blank"),
        (b"what is this\n", "1 columns instead of 6"),
        (b"0,5,0,x,0.5\n", "5 columns"),
        (b"0,5,0,x,0.5,1,\n", "7 columns"),
        (b"x,5,0,x,0.5,1\n", "time 'x'"),
        (b"0,,0,x,0.5,1\n", "machine id ''"),
        (b"0,-5,0,x,0.5,1\n", "machine id '-5'"),
        (b"0,5,3,x,0.5,1\n", "event type '3'"),
        (b"0,5,0,x,half,1\n", "cpus 'half'"),
        (b"0,5,0,x,1,1 GB\n", "memory '1 GB'"),
        (b"5.612E+09,5,0,x,1,1\n", "not a whole number"),
        (b"0,5,0,x,1,\xd9\xa1\n", "memory"),
        (b"0;5;0;x;0,5;0,25\n", "3 columns instead of 6"),
        (b"0\t5\t0\tx\t0.5\t0.25\n", "1 columns instead of 6"),
        (b'0,5,0,"x,0.5,0.25\n', "quotation mark"),
        (b"0,5,0,x,0.5,1\r0,6,0,x,0.5,1\r", "contains a CR"),
        (b"0,5,0," + b"x" * 5000 + b",1,1\n", "longer than"),
        (b"0,5,0,\xff,1,1\n", "not UTF-8 text"),
    ],
)
def test_a_malformed_row_is_refused_with_the_reason(line, why):
    with pytest.raises(ValueError, match=why):
        row_command(line)


def test_the_recorded_trace_is_read_whole(google_trace, tmp_path):
    source = examine(google_trace)
    assert source.rows == 37_780
    assert source.sha256 == "16cfec99fd35336c955ade9ea0b6da3e781660d6cabd6c33409af2c10a4e27f3"
    assert source.key == "import/16cfec99fd35336c"
    plain = tmp_path / "plain.csv"
    plain.write_bytes(gzip.decompress(google_trace.read_bytes()))
    assert examine(plain).sha256 == source.sha256, "compressed or not, it is one import"

    alive: dict[str, str] = {}
    for _, command in commands(source, 1):
        match decode_command(command):
            case (
                MemberJoin(id=machine, attributes=given)
                | MemberUpdate(id=machine, attributes=given)
            ):
                assert given is not None
                alive[machine] = f"{machine},{given['platform']},{given['cpus']},{given['memory']}"
            case MemberLeave(id=machine):
                del alive[machine]
    text = "\n".join(alive[machine] for machine in sorted(alive, key=int))
    assert len(alive) == 12_486
    assert hashlib.sha256(text.encode()).hexdigest() == (
        "98a485ac9e372585814ec2989e850718ab2e36279c5c2ec345d89e3a54a81ea1"
    )


def test_a_last_line_without_an_end_counts(tmp_path):
    path = tmp_path / "x.csv"
    path.write_bytes(b"0,5,0,x,1,1\n0,6,0,x,1,1")
    assert examine(path).rows == 2 == len(expected(path))
    path.write_bytes(b"")
    assert examine(path).rows == 0


@pytest.mark.parametrize("what", ["missing", "cut", "garbage"])
def test_an_unreadable_file_is_refused_by_name(what, tmp_path):
    path = tmp_path / "x.csv.gz"
    if what != "missing":
        whole = gzip.compress(b"0,5,0,x,1,1\n" * 1000)
        path.write_bytes(whole[:-9] if what == "cut" else whole[:20] + b"garbage" + whole[27:])
    with pytest.raises(ImportRefusedError, match=r"x\.csv\.gz"):
        examine(path)


# --- importing ------------------------------------------------------------------------------


async def test_each_row_once_and_in_order(few):
    async with FakeCluster() as fake:
        imported, told = await run_import(fake, few)
        assert members_only(fake) == expected(few)
        assert (imported.rows, imported.first_row) == (len(expected(few)), 1)
        assert told[0][0] == 0 and told[-1] == (imported.rows, imported.rows)
        assert [row for row, _ in told] == list(range(imported.rows + 1))
        entry = fake.machine.state.config[imported.key]
        assert entry.value == f"done {imported.rows}"
        assert len(fake.sessions.open) == 0, "its session and the client's own are closed"

        again, told = await run_import(fake, few)
        assert again.last_slot == imported.last_slot, "a listener asked for it has all rows"
        assert told == [(imported.rows, imported.rows)]
        assert members_only(fake) == expected(few)


@pytest.mark.parametrize("point", [*range(1, 14), 40, 100, 300, 700, 752, 753, 754, 756, 757])
async def test_interrupted_at_any_point_it_goes_on_where_it_was(few, point):
    """What was in flight may arrive before the next import begins."""
    async with FakeCluster() as fake:
        await fake.interrupt(point, partial(run_import, fake, few))
        await run_import(fake, few)
        assert members_only(fake) == expected(few)


async def test_in_bad_weather_it_still_does_each_row_once(few):
    async with FakeCluster() as fake:

        def script(_voter: int, _submit) -> str | int:
            number = len(fake.seen)
            if number % 97 == 0:
                fake.leader = fake.leader % 3 + 1
                return Do.APPLY_CUT if number % 2 else Do.CUT
            if number % 31 == 0:
                return RefusalReason.BUSY
            if number % 43 == 0:
                return RefusalReason.LEADERSHIP_LOST
            return Do.APPLY

        fake.script = script
        await run_import(fake, few, deadline_s=30.0)
        assert members_only(fake) == expected(few)


async def test_two_imports_at_once_are_one(few):
    async with FakeCluster() as fake:
        async with anyio.create_task_group() as group:
            group.start_soon(run_import, fake, few)
            group.start_soon(run_import, fake, few)
        assert members_only(fake) == expected(few)


async def test_an_import_that_another_has_finished_meanwhile_is_done(few, monkeypatch):
    async with FakeCluster() as fake:

        @asynccontextmanager
        async def overtaken(*args, **kwargs):
            monkeypatch.undo()
            await run_import(fake, few)
            async with open_driver(*args, **kwargs) as driver:
                yield driver

        monkeypatch.setattr("trex_paxos.cli.importers.machine_events.open_driver", overtaken)
        imported, told = await run_import(fake, few)
        assert told[-1] == (imported.rows, imported.rows)
        assert members_only(fake) == expected(few)


ROWS = b"0,1,0,x,1,1\n0,2,0,x,1,1\n3,1,1,x,1,1\n4,1,0,x,1,1\n5,2,2,x,2,1\n6,3,0,x,1,1\n"
"""Machine 1 leaves and comes back: these rows can be done only once."""


@pytest.mark.parametrize(
    "saved",
    [
        ROWS + b"\n",
        b"\xef\xbb\xbf" + ROWS,
        ROWS.replace(b"\n", b"\r\n"),
        ROWS.replace(b",x,", b',"x",'),
        ROWS.replace(b",", b", "),
        b"timestamp,machine ID,event type,platform ID,CPUs,Memory\n" + ROWS,
        b'\xef\xbb\xbf"Time","Machine","Event","Platform","CPU","Mem"\r\n\r\n' + ROWS + b",,,,,",
        gzip.compress(ROWS, mtime=0),
        lzma.compress(ROWS),
    ],
)  # fmt: skip
def test_a_file_is_read_as_people_and_spreadsheets_save_it(saved, tmp_path):
    plain, path = tmp_path / "plain.csv", tmp_path / "saved.csv"
    plain.write_bytes(ROWS)
    path.write_bytes(saved)
    assert examine(path).rows == 6
    assert expected(path) == expected(plain)


@pytest.mark.parametrize(
    ("saved", "why"),
    [
        (("\ufeff" + ROWS.decode()).encode("utf-16-le"), "UTF-16"),
        (("\ufeff" + ROWS.decode()).encode("utf-16-be"), "UTF-16"),
        (ROWS.decode().encode("utf-16-le"), "line 1: it is not UTF-8"),
        (b"PK\x03\x04" + ROWS, "line 1: time 'PK"),
        (bz2.compress(ROWS), "not UTF-8"),
        (b"Machines of 2011\n" + ROWS, "line 1: 1 columns instead of 6"),
        (b"machine ID,timestamp,event type,platform ID,CPUs,Memory\n" + ROWS, "'machine ID'"),
    ],
)
def test_a_file_of_another_kind_is_refused(saved, why, tmp_path):
    path = tmp_path / "x.csv"
    path.write_bytes(saved)
    with pytest.raises(ImportRefusedError, match=why):
        examine(path)


def test_a_pipe_is_read_as_a_file(tmp_path):
    path = tmp_path / "pipe"
    os.mkfifo(path)
    writer = threading.Thread(target=path.write_bytes, args=(ROWS,))
    writer.start()
    with machine_events.readable(path) as copy:
        source = examine(copy, "pipe")
        assert source.rows == 6 == len(list(commands(source, 1)))
    writer.join()
    with (
        pytest.raises(ImportRefusedError, match="No such file"),
        machine_events.readable(tmp_path / "x"),
    ):
        pass


async def test_a_malformed_row_is_named_before_anything_is_sent(few, tmp_path):
    lines = gzip.decompress(few.read_bytes()).splitlines(keepends=True)
    path = tmp_path / "bad.csv"
    path.write_bytes(b"".join([*lines[:200], b"what is this\n", *lines[200:]]))
    async with FakeCluster() as fake:
        with pytest.raises(ImportRefusedError, match=r"bad\.csv, line 201: 1 columns"):
            await run_import(fake, path)
        assert fake.log == []


async def test_a_row_that_the_cluster_would_refuse_is_named_before_anything_is_sent(tmp_path):
    path = tmp_path / "twice.csv"
    async with FakeCluster() as fake:
        for row, why in (
            (b"7,1,0,x,1,1\n", "line 7: machine 1 is a member already"),
            (b"7,9,1,x,1,1\n", "line 7: machine 9 is not a member"),
            (b"7,9,2,x,1,1\n", "line 7: machine 9 is not a member"),
        ):
            path.write_bytes(ROWS + row)
            with pytest.raises(ImportRefusedError, match=why):
                await run_import(fake, path)
        fake.machine.apply(1, encode_command(MemberJoin("2")))
        path.write_bytes(ROWS)
        with pytest.raises(ImportRefusedError, match=r"line 2: .*`trex members leave`"):
            await run_import(fake, path)
        assert fake.log == []


async def test_a_change_by_somebody_else_during_an_import_is_named(tmp_path):
    path = tmp_path / "x.csv"
    path.write_bytes(ROWS)
    async with FakeCluster() as fake:

        def script(_voter: int, submit) -> str:
            if submit.kind == Kind.COMMAND and submit.sequence == 6:
                fake.machine.apply(fake.slot + 1, encode_command(MemberJoin("3")))
            return Do.APPLY

        fake.script = script
        with pytest.raises(ImportRefusedError, match=r"line 6: .* member 3: exists"):
            await run_import(fake, path)
        assert (await run_import(fake, path))[0].first_row == 7


@pytest.mark.parametrize("rows", range(1, 7))
@pytest.mark.parametrize("change", ["corrected", "grown", "saved again", "done"])
async def test_a_changed_file_goes_on_where_the_earlier_one_stopped(rows, change, tmp_path):
    """An import that got as far as row ``rows``, by this release or an older one, which sent what
    stood before a bad line."""
    lines = ROWS.splitlines(keepends=True)
    path = tmp_path / "x.csv"
    path.write_bytes(b"".join(b"0,%d,0,x,1,1\n" % (100 + row) for row in range(rows)))
    async with FakeCluster() as fake:
        await run_import(fake, path)  # another import, of as many rows
        if change in ("grown", "done"):
            path.write_bytes(b"".join(lines[:rows]))
            await run_import(fake, path)
        else:
            path.write_bytes(ROWS + b"7,4,0,typo,1,1\n")
            await stop_after(
                fake, path, rows, lambda _, s: Do.MUTE if s.sequence > rows else Do.APPLY
            )
        saved = ROWS if change != "done" else b"".join(lines[:rows])
        if change in ("saved again", "done"):
            saved = b"\xef\xbb\xbf" + saved.replace(b"\n", b"\r\n")
        path.write_bytes(saved)
        imported, _ = await run_import(fake, path)
        assert imported.first_row == rows + 1
        assert members_only(fake)[rows:] == expected(path)
        assert len(fake.sessions.open) == 0
        values = [each.value for each in fake.machine.state.config.values()]
        assert all(value.startswith("done ") for value in values)
        assert (await run_import(fake, path))[0].first_row == imported.rows + 1


@pytest.mark.parametrize("after", [MemberList, ConfigList])
async def test_rows_on_their_way_may_still_come_when_a_changed_file_begins(after, tmp_path):
    path = tmp_path / "x.csv"
    path.write_bytes(ROWS + b"7,4,0,typo,1,1\n")
    async with FakeCluster() as fake:
        await stop_after(fake, path, 1, lambda _, s: Do.MUTE if s.sequence > 1 else Do.APPLY)
        late = [submit for _, submit in fake.seen if 1 < submit.sequence < 7]
        answer = fake.machine.query

        def late_after(question: bytes) -> bytes:
            reply = answer(question)
            if isinstance(decode_question(question), after):
                while late:
                    fake.apply(late.pop(0))
            return reply

        fake.machine.query = late_after
        path.write_bytes(ROWS)
        assert (await run_import(fake, path))[0].rows == 6
        assert not late and members_only(fake) == expected(path)


async def test_an_import_of_other_machines_is_no_earlier_one(tmp_path):
    one, two = tmp_path / "one.csv", tmp_path / "two.csv"
    one.write_bytes(ROWS)
    two.write_bytes(
        ROWS.replace(b",1,0,", b",11,0,")
        .replace(b",1,1,", b",11,1,")
        .replace(b",2,", b",12,")
        .replace(b",3,0,", b",13,0,")
    )
    async with FakeCluster() as fake:
        await stop_after(fake, one, 2, lambda _, s: Do.MUTE if s.sequence > 2 else Do.APPLY)
        assert (await run_import(fake, two))[0].first_row == 1
        assert (await run_import(fake, one))[0].first_row == 3
        assert len(members_only(fake)) == 12


async def test_an_expired_session_is_told_not_guessed(few):
    async with FakeCluster() as fake:
        source = examine(few)
        await stop_after(fake, few, 49, lambda _, s: Do.MUTE if s.sequence == 50 else Do.APPLY)
        fake.expire_sessions()
        with pytest.raises(ImportRefusedError, match="expired"):
            await run_import(fake, few)
        fake.machine.apply(fake.slot + 1, encode_command(LevelRaise(3)))
        for command in (ConfigPut(source.key, "mine"), BytesPut(source.key, b"\xff")):
            fake.machine.apply(fake.slot + 1, encode_command(command))
            with pytest.raises(ImportRefusedError, match="which no import wrote"):
                await run_import(fake, few)


async def test_nothing_is_ever_skipped_in_an_import(few):
    """A driver fills the sequence of a command it gave up; an import must not: a row is a row."""
    async with FakeCluster() as fake:
        await stop_after(
            fake, few, 9, lambda _, s: RefusalReason.BUSY if s.sequence >= 10 else Do.APPLY
        )
        await run_import(fake, few)
        assert members_only(fake) == expected(few)
        assert not [submit for submit in fake.log if submit.kind == Kind.SKIP]


async def test_killed_with_9_again_and_again_it_ends_right(few, tmp_path):
    """The real command, killed at a few real moments."""
    async with FakeCluster() as fake:
        config = tmp_path / "cluster.toml"
        config.write_text(fake.text)
        arguments = ["import", "--format", machine_events.FORMATS[0], str(few), "--in-flight", "32"]
        command = [
            sys.executable,
            "-m",
            "trex_paxos.dashboard.cli",
            *arguments,
            "--config",
            str(config),
        ]
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
        environment["TREX_CREDENTIALS"] = str(folder(fake.config))
        for victim in (1, 3, 60, 200, 450):
            before = len(fake.seen)

            def arrived(before=before, victim=victim) -> bool:
                return len(fake.seen) >= before + victim

            process = await anyio.open_process(
                command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, env=environment
            )
            async with process, anyio.create_task_group() as group:

                async def killer(process=process, arrived=arrived) -> None:
                    await fake.until(arrived)
                    process.send_signal(signal.SIGKILL)

                group.start_soon(killer)
                assert await process.wait() in (-signal.SIGKILL, 0), "0: it was too fast for us"
                group.cancel_scope.cancel()
        done = await anyio.run_process(command, env=environment)
        assert members_only(fake) == expected(few), done.stderr.decode()
