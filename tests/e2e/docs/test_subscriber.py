"""The manual's subscriber to a ring's changes, as it is printed."""

import os
import re
import sys
from functools import partial

import pytest

import trex_paxos
from tests.e2e.docs.manual import BIN
from tests.helpers.readme import LISTENERS, blocks, run_block
from tests.helpers.waiting import SOON_S
from trex_paxos.core.metadata.members.change_kinds import ChangeKind
from trex_paxos.dashboard.local import Child
from trex_paxos.listeners import ListenerOptions

pytestmark = pytest.mark.e2e

PROGRAM = blocks("python", LISTENERS)[0]


def test_it_prints_what_the_page_shows(trex_cluster, tmp_path):
    shell = partial(
        run_block, cwd=tmp_path, PATH=f"{BIN}:{os.environ['PATH']}", TREX_DEADLINE=str(SOON_S)
    )
    (changes,), (shown,) = blocks("sh", LISTENERS), blocks("text", LISTENERS)
    shell(re.search(r"`(trex ring create .*?)`", LISTENERS.read_text())[1])
    command = [sys.executable, "-W", "error", "-c", PROGRAM]
    cluster = {"TREX_CONFIG": str(trex_cluster.config_path)}
    program = Child("subscriber", command, tmp_path / "subscriber.log", cluster)
    try:
        program.wait_for_line("^at the start", SOON_S)
        shell(changes)
        program.wait_for_line("^left", SOON_S)
        assert program.output.strip() == shown
    finally:
        program.kill()


def test_it_has_the_right_servers_after_it_has_missed_changes(trex_client, monkeypatch):
    trex_client.rings.create("web", prefix="web/")
    trex_client.join("web/gone", address="10.0.0.1:80")
    forgetful = partial(
        trex_paxos.open_listener_blocking, options=ListenerOptions(changes_kept_max=1)
    )
    monkeypatch.setattr(trex_paxos, "open_listener_blocking", forgetful)
    lines = []

    def slow_print(*words, **_):
        lines.append(words)
        if len(lines) == 1:
            trex_client.leave("web/gone")
            trex_client.join("web/new", address="10.0.0.2:80")
            trex_client.join("web/down", address="10.0.0.3:80", state="down")
            trex_client.join("other", address="10.0.0.4:80")
            names["listener"].barrier(SOON_S)
        else:
            sys.exit()

    names = {"print": slow_print}
    with pytest.raises(SystemExit):
        exec(PROGRAM, names)
    assert lines == [
        ("at the start:", {"web/gone": "10.0.0.1:80"}),
        ("missed", "", {"web/new": "10.0.0.2:80"}),
    ]


def test_the_page_explains_each_kind_of_change():
    kinds = re.findall(r"^\| `(\w+)` \|", LISTENERS.read_text(), re.MULTILINE)
    assert set(kinds) == {"kind", *ChangeKind.__args__}
