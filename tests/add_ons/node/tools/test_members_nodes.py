"""The tab Members and the event log for the nodes of a store, and the findings about any ring."""

import threading
from pathlib import Path

import anyio
from msgspec.structs import replace

from tests.dashboard.pictures import screen_text
from tests.dashboard.stage import on_stage, shown
from tests.dashboard.staging import after, ids, joined, words
from tests.listeners.nodes import NOW_MS, NodeFeed
from trex_paxos.core.metadata.commands import ConfigPut, MemberJoin, MemberUpdate, NodeUpdate, Txn
from trex_paxos.core.metadata.nodes import faults, health, notes
from trex_paxos.core.metadata.nodes.steps import request
from trex_paxos.core.metadata.plans import Plan, failure_key, fetched_key, plan_of, plan_text
from trex_paxos.core.metadata.rings.ring import Move
from trex_paxos.dashboard.app import DashApp
from trex_paxos.dashboard.placement import place, share
from trex_paxos.dashboard.replay import open_replay
from trex_paxos.dashboard.state.member_moves import Cause, moved
from trex_paxos.dashboard.state.view import View
from trex_paxos.dashboard.tabs.findings_strip import FindingsStrip
from trex_paxos.dashboard.tabs.members import MembersPane
from trex_paxos.dashboard.tabs.ring_findings import RingExaminer, in_words
from trex_paxos.dashboard.widgets.pane import Subject

RECORDING = Path(__file__).parents[3] / "dashboard" / "recordings" / "nodes.trexrec.gz"
LATER = View(now_ms=NOW_MS + 300_500)
"""Five minutes after all slots of a ``NodeFeed``."""


def store(zones, down=()):
    feed = NodeFeed()
    feed.form(zones)
    for name in down:
        feed.down(name)
    return feed


def findings(state, ring="s"):
    found = RingExaminer().examine(place(state, None, ring), state, LATER.now_ms)
    return [text for text, _ in in_words(found, LATER.now_ms)]


def ask(feed, plan):
    feed.accepted(request(feed.view(), plan, NOW_MS))


async def update(stage, pilot, state):
    stage.listener.state = state
    stage.pane._next_s = stage.query_one(FindingsStrip)._next_s = 0
    await shown(stage, pilot)


# --- the findings


def test_a_healthy_store_can_lose_a_zone():
    assert findings(store("abc").metadata) == [
        "✓ Every range has 3 current copies. A write needs 2",
        "✓ If any one zone failed, every range could still be written",
    ]


def test_the_shares_without_enough_copies_are_those_of_the_ranges():
    down = ["s/a0", "s/b1", "s/c2"]
    feed = store("abcabc", down)

    def with_fewer(copies):
        ranges = feed.view().layout.ring.ranges()
        short = [each for each in ranges if len(set(each.replicas) - set(down)) < copies]
        return share(sum(each.end - each.start + 1 for each in short))

    assert len({"-", with_fewer(3), with_fewer(2), with_fewer(1)}) == 4
    shares, who, *_ = findings(feed.metadata)
    assert shares == (
        f"✗ {with_fewer(3)} of the ring has fewer than 3 current copies, "
        f"{with_fewer(2)} too few for a write, {with_fewer(1)} none"
    )
    assert who == "! Down: s/a0 for 5 min, s/b1 for 5 min and s/c2 for 5 min"


def test_the_zone_whose_loss_costs_most_is_named():
    assert findings(store("abb").metadata)[1] == "· If zone b failed, 100 % could not be written"


def test_a_ring_whose_nodes_all_join_is_not_called_healthy():
    feed = NodeFeed()
    feed.hold("s/a")
    feed.hold("s/b")
    feed.step()
    feed.report("s/a")
    assert findings(feed.metadata) == ["· Join of s/a and s/b: Waiting for s/b to copy"]


def test_a_return_without_a_source_comes_first_and_names_whom_it_waits_for():
    feed = store("abc", ["s/a0", "s/b1", "s/c2"])
    feed.hold("s/a0")
    stuck = findings(feed.metadata)[1]
    assert stuck.startswith("✗ Returning: s/a0 for 5 min. ") and "s/b1 and s/c2" in stuck


def test_a_wait_another_zone_and_a_removal_that_is_held_back_are_named():
    feed = store("abcabc", ["s/a0", "s/a3"])
    feed.accepted(ConfigPut("ring/s/remove_after_s", "60"))
    feed.hold("s/a0")
    row = feed.view().members["s/a0"]
    feed.accepted(notes.wait_step(row, notes.WaitNote("Copying from s/b1", ("s/b1",))))
    feed.accepted(notes.zone_step(row, "x"))
    why = "More than a quarter of the nodes are not current: 2 of 6"
    assert findings(feed.metadata)[2:5] == [
        f"! The automatic removal of s/a3 is held back. {why}",
        "· Returning: s/a0 for 5 min. Copying from s/b1",
        "! s/a0 runs in zone x, but its copies are placed as if in zone a",
    ]


def test_a_plan_in_the_queue_names_the_one_before_it():
    feed = store("abcab")
    ask(feed, Plan("leave", "prepared", (), member="s/a0"))
    feed.step()
    ask(feed, Plan("leave", "prepared", (), member="s/b1"))
    assert findings(feed.metadata)[1:3] == [
        "· Leave of s/a0: Waiting for s/a3 to copy",
        "· Leave of s/b1: Waiting for its turn (waits for s/a0)",
    ]


def test_nothing_is_said_of_writes_to_ordinary_members():
    assert findings(joined(2, zones=0), "") == []
    state = after(joined(3), *(MemberUpdate(f"node-00{at}", state="down") for at in (0, 1)))
    assert findings(state, "") == [
        "! 100 % of the ring has fewer than 3 owners that are up",
        "· If zone zone-2 failed, 100 % would have no owner that is up",
    ]


def test_a_zone_with_more_copies_than_it_must_have_is_reported():
    crowded = "of the ring, one zone has more owners than it must"
    assert crowded in findings(after(joined(6), ConfigPut("ring/spread", "none")), "")[-1]
    assert crowded not in findings(joined(6), "")[-1]


def test_a_plan_of_ordinary_members_waits_for_those_without_a_report():
    moves = (Move(0, 9, ("node-000",), ("node-001", "node-002")),)
    plan = Plan("leave", "started", moves, member="node-000")
    state = after(joined(3, zones=0), ConfigPut(plan.key, plan_text(plan)))
    state = after(state, ConfigPut(fetched_key(plan_of(state.config[plan.key]), "node-001"), ""))
    assert findings(state, "") == ["· Leave of node-000: Waiting for node-002 to copy"]


async def test_ordinary_members_have_data_to_copy_while_they_have_a_plan():
    plan = Plan("join", "started", (Move(0, 9, ("node-000",), ("new",)),), member="new")
    state = after(
        joined(4), MemberJoin("new", state="joining"), ConfigPut(plan.key, plan_text(plan))
    )
    async with on_stage(MembersPane(), LATER, state, (160, 48)) as (stage, pilot):
        await update(stage, pilot, state)
        assert "% to copy" in words(stage, "moves") and "→ new" in words(stage, "moves")


def test_the_shares_are_kept_until_they_can_have_changed():
    feed, examiner = store("abc", ["s/a0"]), RingExaminer()
    placement = place(feed.metadata, None, "s")
    first = examiner.examine(placement, feed.metadata)

    def copies_after(command):
        feed.accepted(command)
        return examiner.examine(place(feed.metadata, placement, "s"), feed.metadata).copies

    assert copies_after(MemberUpdate("s/b1", attributes={"load": "1"})) is first.copies
    assert first.copies.zones["b"].unwritable == 1
    assert copies_after(ConfigPut("ring/s/min_current", "1")).zones["b"].unwritable == 0


# --- the screen


async def test_each_status_is_shown_with_its_time_in_the_smallest_window():
    feed = store("abcab", ["s/a0", "s/a3"])
    feed.hold("s/a3")
    feed.hold("s/new", "c")
    feed.accepted(MemberJoin("ordinary"))
    async with on_stage(MembersPane(), LATER, feed.metadata) as (stage, pilot):
        assert ids(stage)[:3] == ["s/a0", "s/a3", "s/new"], "it begins with the ring of nodes"
        text = " ".join(stage.text().split())
        for row in ("✗ down", "s/a0"), ("◑ returning", "s/a3"), ("◌ joining", "s/new"):
            assert "{} 5 min {}".format(*row) in text
        assert "● current 5 min s/b1" in text
        assert "s/a0  ✗ down since " in stage.text()
        told = stage.pane.explain(Subject("member", "s/a0"), stage.view, stage.feed)
        assert "keeps its ranges" in told and "trex members leave" not in told

        stage.view = replace(LATER, now_ms=LATER.now_ms + 60_000)
        await shown(stage, pilot)
        assert "✗ down 6 min s/a0" in " ".join(stage.text().split())
        assert "Down: s/a0 for 6 min" in words(stage, "findings")

        await pilot.press("n")
        await update(stage, pilot, feed.metadata)
        assert "● up ordinary" in " ".join(stage.text().split()) and "Down" not in stage.text()


async def test_a_plan_is_followed_although_no_member_changes():
    feed = store("abcab")
    async with on_stage(MembersPane(), LATER, feed.metadata) as (stage, pilot):
        ask(feed, Plan("leave", "prepared", (), member="s/a0"))
        feed.step()
        await update(stage, pilot, feed.metadata)
        assert "Leave of s/a0: Waiting for s/a3 to copy" in stage.text()
        assert words(stage, "moves").startswith("Plan: ") and "s/a0 → s/a3" in stage.text()
        feed.accepted(ConfigPut(failure_key("s/a3"), "[b]disk\x1b[31m\n# full"))
        await update(stage, pilot, feed.metadata)
        assert "✗ Leave of s/a0: s/a3 fails to copy: [b]disk\\x1b[31m\\n# full" in stage.text()
        told = stage.pane.explain(Subject("member", "s/a0"), stage.view, stage.feed)
        assert "\\[b\\]disk" in told and "\x1b" not in told and "\n# full" not in told


async def test_a_reported_node_is_named_and_does_not_look_healthy():
    def report(name, why):
        row = feed.metadata.members[name]
        fault = faults.report_on(feed.view(), row, "s/b1", why, LATER.now_ms)
        feed.accepted(faults.reporting(feed.view(), row, fault))

    feed = store("abc")
    async with on_stage(MembersPane(), LATER, feed.metadata) as (stage, pilot):
        await pilot.press("o")
        stage.query_one("RowTable").select("s/a0")
        report("s/a0", "[b]disk\x1b[31m\nfull")
        await update(stage, pilot, feed.metadata)
        said = "s/b1 has reported s/a0: [b]disk\\x1b[31m\\nfull"
        assert "✗ current 5 min s/a0" in " ".join(stage.text().split())
        for part in ("findings", "detail"):
            assert said in " ".join(words(stage, part).split())

        feed.down("s/a0")
        feed.hold("s/new")
        report("s/new", "wrong address")
        feed.down("s/new")
        for _ in ("the placement", "its findings, after their pause"):
            await update(stage, pilot, feed.metadata)
        assert f"! s/a0 is down. {said}" in stage.text()
        assert "! s/new was taken out while it was joining. s/b1 has reported" in stage.text()
        stage.view = replace(LATER, now_ms=LATER.now_ms + health.RECENT_MS)
        await shown(stage, pilot)
        assert said in stage.text() and "s/new was" not in stage.text()


async def test_findings_that_do_not_fit_are_in_the_explanation():
    feed = store("abcabcab")
    for name in ("s/a0", "s/b1", "s/c2", "s/a3", "s/b4"):
        ask(feed, Plan("leave", "prepared", (), member=name))
    async with on_stage(MembersPane(), LATER, feed.metadata) as (stage, _):
        assert "and 3 more: press e to see all" in stage.text() and "zone fail" not in stage.text()
        assert "zone fail" in stage.pane.explain(stage.pane.subject(), stage.view, stage.feed)


async def test_the_table_does_not_wait_for_the_shares_and_old_ones_are_not_shown(monkeypatch):
    feed, may_end, zone_losses = store("abc"), threading.Event(), health.zone_losses

    def held_up(view):
        assert threading.current_thread() is not threading.main_thread()
        may_end.wait()
        return zone_losses(view)

    async with on_stage(MembersPane(), LATER, feed.metadata) as (stage, pilot):
        assert "Every range has" in stage.text()
        monkeypatch.setattr(health, "zone_losses", held_up)
        feed.down("s/a0")
        stage.listener.state = feed.metadata
        stage.pane._next_s = stage.query_one(FindingsStrip)._next_s = 0
        stage.draw()
        await stage.workers.wait_for_complete([w for w in stage.workers if w.group == "placement"])
        await pilot.pause()
        text = stage.text()
        may_end.set()
        assert "✗ down" in text and "working out the current copies" in text
        assert "Every range has" not in text
        await shown(stage, pilot)
        assert "100 % of the ring has fewer than 3" in stage.text()


# --- the event log, and a replay


def test_a_step_of_a_node_that_keeps_its_status_is_no_event():
    feed = store("abc")
    (epoch,) = feed.command(Txn((), (NodeUpdate("s/a0", "new_epoch"),))).changes
    (stop,) = feed.command(Txn((), (NodeUpdate("s/a0", "down"),))).changes
    assert moved(0, Cause(1), epoch.old, epoch.new) is None
    assert moved(0, Cause(2), stop.old, stop.new).words == "went down. It keeps its ranges"


async def test_a_recorded_return_is_shown_and_each_status_is_one_event(tmp_path):
    app = DashApp(lambda: open_replay(RECORDING, directory=tmp_path, speed=0, at_ms=19_000))
    async with app.run_test(size=(80, 24)) as pilot:
        await pilot.press("3")
        with anyio.fail_after(90):
            while "Returning: node-1" not in screen_text(app):
                await pilot.pause()
        assert "Returning: node-1 for 1.5 s" in screen_text(app), "by the recording's clock"
        logged = [each.words for each in app.view.log if each.subject == "member node-1"]
    assert [each.partition(" (slot")[0] for each in logged] == [
        "is joining in zone a as a node of a store, with weight 1",
        "is current: it has all writes of its ranges",
        "went down because the lease expired. It keeps its ranges",
        "is returning: it copies its ranges again",
    ]
