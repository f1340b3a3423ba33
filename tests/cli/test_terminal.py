"""Control characters in users' text reach no terminal, from any command or from the dashboard."""

from __future__ import annotations

import io
import json
import os
import re
import shlex
import subprocess
import sys
from contextlib import redirect_stderr, redirect_stdout, suppress

import msgspec
import pytest
import typer.main

from tests.dashboard import samples
from tests.dashboard.fakes import FakeFeed, FakeListener
from tests.dashboard.staging import after, settled, staged
from tests.helpers.outside import authority, rule_for
from trex_paxos.cli import __main__ as cli
from trex_paxos.client.blocking import connect_blocking
from trex_paxos.core.access.outside import rule_text
from trex_paxos.core.metadata.commands import ClaimPut, LeaseGrant, MemberJoin
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.dashboard.state.member_moves import MemberMoved

X = "x\x1b]0;title\x07\x9b2J\x7f\u202e\r\x08y"
CONTROLS = re.compile(r"[\0-\x09\x0b-\x1f\x7f-\x9f\u202e]")
COLOURS = re.compile(r"\x1b\[[\d;]*m")
LINES = """
config put X X
config cas X2 X
config get X
config get X --raw
config list
config export
config apply X.json --dry-run
config import X.json --format consul
config delete X2
members join X --address X --zone X --attribute X=X
members update X --state X
members
members list
ring
ring create r --prefix X9
ring create X --prefix X
ring list
ring --ring X
ring delete r
ring owner X
ring join X2 --zone X
ring plans
ring run X2 --deadline 0.2
ring start X2
ring finish X2
ring fetched X2 X
ring cancel X2
ring move X --zone X3
ring leave X
ring health
ring may-stop X
ring may-stop X X2
ring replace X X2
ring hold-out X --why X
ring let-in X
ring set --ring X --spread X
ring run --accept-loss --ring X
lease grant 60
lease list
lease renew 1
lease revoke 1
locks
lock X --deadline 2 -- true
elect X --deadline 2 -- true
partitions add g X X2
partitions
partitions X
partitions show g
partitions show X
partitions owner g X
partitions owner g X3
partitions drain g X
partitions end-hold g X
partitions drain g X --undo
partitions remove g X2
partitions run g --name X -- X
partitions delete X
partitions delete g
txn txn.json
watch --since 0 --count 5
sql 'SELECT * FROM config, members' --listener here --read linearizable
sql 'SELECT 1 AS "X" WHERE false' --listener here
sql 'SELECT "X"' --listener here
import X.json --format conftool
status
doctor --seconds 1.2
leader
leader handover --to 1
voters
voters add X
voters remove 9
voters replace 9
listeners
listeners --wait 0
shards --group X.json
shards init
shards balance
shards drain X.json
shards cancel
shards repair
upgrade
upgrade status
upgrade raise
snapshot
snapshot save X.backup
snapshot verify X.backup
config put X5 X
members join X5 --zone X
snapshot restore X.backup --members --yes
service dump X --from X.backup
service load X.json --service X:X --out X.seed
service rehearse X:X --from X.backup
service rehearse tests.add_ons.service.groups:Diaries --from X.backup
init X.new --voters 1 --seed X.json
deploy-files X.deploy
render X.j2 --to X.conf --once --allow-empty
agent check X.json
agent run X.json
agent unlist --run-dir X.run
agent relist --run-dir X.run
agent reload --run-dir X.run
agent status --run-dir X.run
cert issue X --role reader
cert issue w --role writer --prefix X
cert issue w --role writer --prefix X --force
cert show
cert renew X
cert revoke X
cert trust X --ca X.json
cert trust r --ca X.json
cert shut-out X
config put trex/trust/X X
config put trex/trust/X --file rule.json
config put trex/shut-out/X X
cert rules
cert trust X --remove
cert shut-out X --undo
call X X
user add X --users X.users --role writer --prefix X --force
user add u --users X.users --role writer --prefix X
user add u --users X.users --role writer --prefix X --force
user list --users X.users
user remove X --users X.users
keys show
keys rotate
members drain X
members leave X
members leave X X
""".strip().splitlines()
"""Each command, with X for the text."""
RUNS = ("partitions", "run"), ("agent", "run")


def commands(group, before=()):
    for name, command in group.commands.items():
        if hasattr(command, "commands"):
            yield from commands(command, (*before, name))
        elif not command.hidden:
            yield " ".join((*before, name))


def test_every_command_is_tried():
    names = commands(typer.main.get_command(cli.app))
    untried = [name for name in names if not any(f"{a} ".startswith(f"{name} ") for a in LINES)]
    assert sorted(untried) == ["demo", "dev"], "these show only their own cluster"


def in_a_process(*words: str) -> str:
    """For the commands that take over the signals of their process."""
    screen, terminal = os.openpty()
    command = [sys.executable, "-m", "trex_paxos.dashboard.cli", *words]
    shown = b""
    with subprocess.Popen(command, stdin=terminal, stdout=terminal, stderr=terminal):
        os.close(terminal)
        with suppress(OSError):  # EIO, once the command has closed its end
            while data := os.read(screen, 1 << 16):
                shown += data
    os.close(screen)
    return COLOURS.sub("", shown.decode().replace("\r\n", "\n"))


def on_terminal(*words: str) -> str:
    if words[0] in ("lock", "elect", "render") or words[:2] in RUNS:
        return in_a_process(*words)
    screen = io.TextIOWrapper(io.BytesIO(), "utf-8", newline="", write_through=True)
    screen.isatty = lambda: True
    with redirect_stdout(screen), redirect_stderr(screen), suppress(SystemExit):
        cli.app(words, prog_name="trex")
    return COLOURS.sub("", screen.buffer.getvalue().decode())


def test_no_command_prints_a_control_character(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO()))
    (tmp_path / f"{X}.json").write_text(json.dumps({f"{X}3": X, f"{X}4": {}}))
    (tmp_path / f"{X}.j2").write_text("{{ members() }}")
    (tmp_path / "rule.json").write_text(rule_text(rule_for(bytes(16), "a", authority("a"))))
    (tmp_path / "txn.json").write_text('{"then": [{"list": {}}, {"members": {}}]}')
    with LocalCluster(tmp_path / "c", voters=1, name=json.dumps(X)[1:-1]) as cluster:
        for name, value in {**cluster.environment, "TREX_DEADLINE": "60", "TERM": "xterm"}.items():
            monkeypatch.setenv(name, value)
        cluster.start_voter(1)
        cluster.start_listener("here")
        with connect_blocking(deadline_s=60) as client, client.lock(X), client.election(X, X):
            client.put(f"partitions/g/drained/{X}", '{"time_ms": 0}')
            shown = {}
            for line in LINES:
                words = [word.replace("X", X) for word in shlex.split(line)]
                for as_json in "0" if line.startswith("doctor") else "01":
                    monkeypatch.setenv("TREX_JSON", as_json)
                    shown[line, as_json] = on_terminal(*words)
    assert {which: text for which, text in shown.items() if CONTROLS.search(text)} == {}
    for start in ("config get", "config list", "members list", "lock", "elect", "watch", "txn"):
        assert all("title" in text for (a, _), text in shown.items() if a.startswith(start)), start
    assert json.loads(shown["config get X", "1"])[0]["value"] == X


@pytest.mark.anyio
async def test_no_tab_of_the_dashboard_shows_a_control_character():
    state = after(
        msgspec.structs.replace(EMPTY, level=2),
        LeaseGrant(1000),
        ClaimPut("election", X, 1, False, 1, X),
        *(MemberJoin(f"{X}{n}", X, f"{X}{n}", attributes={X: X}) for n in range(2)),
    )
    world = samples.healthy_world()
    world.tell(MemberMoved(world.now_ms, world.slot, X, X))
    view = msgspec.structs.replace(world.view, cluster=X, trouble=X)
    stage, test = staged((160, 50), feed=FakeFeed(listener=FakeListener(state)), view=view)
    async with test as pilot:
        await settled(stage, pilot)
        for key in ("1", "e", "escape", "2", "3", "e", "escape", "5", "e", "escape", "4"):
            await pilot.press(key)
            await settled(stage, pilot)
            lines = [strip.text for strip in stage.app.screen._compositor.render_strips()]
            assert not CONTROLS.search("\n".join(lines)), key
            assert "title" in "".join(lines) or key == "e"
