"""The manual's procedure for getting back deleted keys, as it is printed."""

import json
import os
import shutil

import pytest

from tests.e2e.docs.manual import BIN, DEADLINE_S
from tests.helpers.readme import README, blocks, run_block
from tests.helpers.waiting import until
from trex_paxos.core.metadata.commands import text_or_bytes
from trex_paxos.dashboard.local import Child
from trex_paxos.voters import do

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.full,
    pytest.mark.skipif(not shutil.which("jq"), reason="jq is not installed"),
]

BLOCKS = blocks("sh", README.parent / "examples" / "deleted_keys" / "README.md")
FIND, FROM_HISTORY, FROM_BACKUP, PLAN, WRITE = (
    next(each for each in BLOCKS if word in each)
    for word in ("sql()", "FROM diff", "$BACKUP", "now.json", "trex txn -")
)
SSH = 'ssh() { shift; TREX_LISTENER_DIR=store sh -c "$*"; }'
"""Runs the command on this machine, through a second shell as ssh does."""
DELETED = {
    "app/empty": "",
    "app/binary": b"\xff\x00",
    "app/it's $(odd)": 'a "b" \\n\n\x00 é $HOME',
    **{f"app/many/{number}": str(number) for number in range(600)},
}


@pytest.fixture
def paste(trex_cluster, tmp_path):
    """A function that runs blocks in one shell, on a machine that has a listener."""
    path = f"{BIN}:{os.environ['PATH']}"

    def run(*lines):
        return run_block("\n".join((SSH, *lines)), tmp_path, PATH=path, APP="app1")

    command = [str(BIN / "trex-listener"), "run", "--name=here", f"--dir={tmp_path / 'store'}"]
    command.append(f"--config={trex_cluster.config_path}")
    listener = Child("listener", command, tmp_path / "listener.log", {})
    try:
        until((tmp_path / "store" / "sql.sock").exists, DEADLINE_S)
        yield run
    finally:
        listener.kill()


def values(client):
    return {each.key: text_or_bytes(each.raw) for each in client.list("app")}


@pytest.mark.parametrize("source", ["history", "backup"])
def test_old_values_come_back_but_leased_keys_and_newer_writes_are_left_alone(
    source, paste, trex_client, tmp_path, monkeypatch
):
    monkeypatch.setenv("TREX_DEADLINE", str(DEADLINE_S))
    client = trex_client
    others = ("app/overwritten", "app/rewritten", "app/raced", "app/retired", "app-dev/other")
    before = DELETED | dict.fromkeys(others, "old")
    client.txn(then=[do.put(key, value) for key, value in before.items()])
    with client.lease(600_000) as lease, client.lock("job") as lock:
        client.put("app/leased", "old", lease=lease.id)
        paste("trex snapshot save trex.backup")
        first = client.txn(then=[do.delete_all("app")]).slot
        last = client.txn(then=[do.put("app/overwritten", "bad"), do.put("app/new", "bad")]).slot
        client.put("app/rewritten", "good")
        client.put("app/retired", "good")
        client.delete("app/retired")

        settings = f"FIRST={first} LAST={last} PREFIX=app/ BACKUP=trex.backup"
        collect = FROM_HISTORY if source == "history" else FROM_BACKUP
        assert str(len(before) + 1) in paste(FIND), "the number of deleted keys is shown"
        paste(settings, FIND, collect, PLAN)
        plan = map(json.loads, (tmp_path / "plan.jsonl").read_text().splitlines())
        skipped = {each["key"]: each["action"] for each in plan if each["action"] != "restore"}
        expected = {"app/leased": "leased", "app/rewritten": "changed"}
        # A backup cannot show that a key was deleted on purpose.
        assert skipped == expected | ({"app/retired": "changed"} if source == "history" else {})

        client.put("app/raced", "good")
        assert "Make a new plan" in paste(f"if {WRITE}; then exit 1; fi")
        assert values(client)["app/raced"] == "good"
        paste(settings, PLAN, WRITE)
        after = DELETED | {"app/overwritten": "old", "app/new": "bad"}
        after |= {"app/rewritten": "good", "app/raced": "good"}
        assert values(client) == after | ({"app/retired": "old"} if source == "backup" else {})

        restored = client.list("app").rows
        paste(settings, FIND, collect, PLAN, WRITE)
        assert client.list("app").rows == restored, "repeating the procedure writes nothing"
        lock.ensure()
    with client.lock("job") as later:
        assert later.token > max(lock.token, *(each.slot for each in restored))


def test_the_plan_for_all_keys_skips_the_keys_that_trex_manages(paste, trex_client):
    trex_client.txn(then=[do.put("trex/note", "old"), do.put("ringtone", "old")])
    slot = trex_client.txn(then=[do.delete("trex/note"), do.delete("ringtone")]).slot
    settings = f"export TREX_DEADLINE={DEADLINE_S}; FIRST={slot} LAST={slot} PREFIX="
    assert '"internal"' in paste(settings, FIND, FROM_HISTORY, PLAN, WRITE)
    assert [each.key for each in trex_client.list("")] == ["ringtone"]
