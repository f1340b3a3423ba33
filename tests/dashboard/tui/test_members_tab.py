"""The tab Members: each key, each state, from an empty ring to that of the recorded cluster."""

import pytest

from tests.dashboard.stage import Stage, on_stage, shown
from tests.dashboard.tui.staging import after, ids, joined, words
from tests.member_conditions import EVERY_CONDITION, SINCE_MS
from tests.work import Work
from trex_paxos.core.metadata.commands import (
    ConfigDelete,
    ConfigPut,
    LevelRaise,
    MemberJoin,
    MemberLeave,
    MemberUpdate,
    encode_command,
)
from trex_paxos.core.metadata.queries import ring_of
from trex_paxos.core.metadata.rings import members_of
from trex_paxos.core.metadata.rings.ring import Ring, key_token
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.metadata.transitions import apply
from trex_paxos.dashboard.health.evidence.heard import LogLine
from trex_paxos.dashboard.importers.machine_events import commands, examine
from trex_paxos.dashboard.tui.placement import SPACE, place
from trex_paxos.dashboard.tui.state.view import View
from trex_paxos.dashboard.tui.tabs.members import MembersPane
from trex_paxos.dashboard.tui.widgets.pane import Subject
from trex_paxos.dashboard.tui.widgets.ring import (
    LETTERS,
    Letters,
    RingPicture,
    crowded,
    paint,
    spots,
)
from trex_paxos.dashboard.tui.widgets.rows import RowTable

SIZES = [(80, 24), (160, 50)]


def picture(stage):
    return stage.query_one(RingPicture).text()


@pytest.fixture(scope="module")
def recorded(google_trace):
    """The recorded cluster at its end: 12,486 members."""
    state = EMPTY
    for _, command in commands(examine(google_trace), 1):
        state, _, _ = apply(state, state.slot + 1, command)
    return state


@pytest.mark.parametrize("size", SIZES)
async def test_a_member_says_why_and_since_when_it_is_down(size):
    state, view = after(EMPTY, *EVERY_CONDITION[:5]), View(now_ms=SINCE_MS + 42_000)
    async with on_stage(MembersPane(), view, state, size) as (stage, pilot):
        stage.query_one(RowTable).select("web-2")
        await shown(stage, pilot)
        text = " ".join(stage.text().split())
        assert "✗ failing 42 s web-2" in text and "✗ silent 42 s web-3" in text
        assert r"HTTP 500 \x1b[2J[red]" in text and "trex." not in text
        assert "current copies" not in text


# --- the picture


@pytest.mark.parametrize("size", SIZES)
async def test_an_empty_ring_is_said_to_be_empty(size):
    async with on_stage(MembersPane(), size=size) as (stage, _):
        assert "the ring is empty" in picture(stage)
        assert "no member has joined yet" in stage.text()
        assert stage.pane.subject() is None


@pytest.mark.parametrize("size", SIZES)
async def test_one_member_owns_the_whole_circle(size):
    async with on_stage(MembersPane(), state=joined(1), size=size) as (stage, _):
        drawn = set(picture(stage)) - set(" \n")
        assert {"A", "1", "●"} <= drawn and "B" not in drawn and "○" not in drawn
        assert "1 member" in picture(stage) and "1 copy" in picture(stage)
        assert "100 %" in stage.text()


@pytest.mark.parametrize("size", SIZES)
async def test_three_members_are_told_apart_by_letters_and_zones_by_digits(size):
    async with on_stage(MembersPane(), state=joined(3), size=size) as (stage, _):
        assert {"A", "B", "C", "1", "2", "3", "●", "○"} <= set(picture(stage))
        assert "1 zone-0" in words(stage, "legend") and "3 zone-2" in words(stage, "legend")
        table = [line for line in stage.lines() if "node-" in line and "● up" in line]
        letters = {line.split("● up")[0].split()[-1].strip("▸")[-1] for line in table[:3]}
        assert letters == {"A", "B", "C"}


@pytest.mark.parametrize(
    ("size", "by_ranges"), [((80, 24), False), ((160, 50), True)], ids=["narrow", "wide"]
)
async def test_forty_members_are_drawn_by_range_where_there_is_room(size, by_ranges):
    async with on_stage(MembersPane(), state=joined(40), size=size) as (stage, _):
        drawn = set(picture(stage))
        assert ("shares" in picture(stage)) != by_ranges
        assert (len(drawn & set(LETTERS)) >= 38) == by_ranges
        if not by_ranges:
            assert "1 zone-" in words(stage, "legend")
        marked = [line for line in stage.lines() if "● up" in line]
        assert not any("…" in line.split("● up")[0] for line in marked), "each row has its mark"


def test_a_cell_of_the_band_is_the_owner_of_the_token_at_its_angle():
    placement = place(joined(5))
    letters = Letters()
    letters.give(placement.holdings)
    drawn = paint(placement, letters, "node-003", 60, 30)
    ring = ring_of(placement.state)
    outer = [spot for spot in spots(60, 30) if spot.depth == 0]
    assert len(outer) > 100
    for spot in outer:
        owner = ring.replicas_at(int(spot.turn * SPACE))[0]
        assert drawn[spot.y][spot.x] == (letters.of(owner), letters.colour(owner))


def test_tokens_run_clockwise_from_the_top():
    turn = {(spot.x, spot.y): spot.turn for spot in spots(40, 20) if spot.depth == 0}
    top, right = min(turn, key=lambda at: at[1]), max(turn, key=lambda at: at[0])
    bottom, left = max(turn, key=lambda at: at[1]), min(turn, key=lambda at: at[0])
    assert min(turn[top], 1 - turn[top]) < 0.1
    assert abs(turn[right] - 0.25) < 0.05
    assert abs(turn[bottom] - 0.5) < 0.1
    assert abs(turn[left] - 0.75) < 0.05


def test_a_member_keeps_its_letter():
    letters = Letters()
    letters.give(["b", "d"])
    assert (letters.of("b"), letters.of("d")) == ("A", "B")
    letters.give(["a", "d", "c"])
    assert (letters.of("d"), letters.of("a"), letters.of("c")) == ("B", "A", "C")
    letters.give([f"{at}" for at in range(len(LETTERS) + 1)])
    assert letters.of("1") == "·", "too many to be told apart"


@pytest.mark.parametrize("size", [(0, 0), (1, 1), (3, 40), (40, 3), (9, 4), (200, 10), (20, 70)])
@pytest.mark.parametrize("count", [0, 1, 5, 60])
def test_no_size_breaks_the_picture(size, count):
    placement = place(joined(count))
    letters = Letters()
    letters.give(placement.holdings)
    drawn = paint(placement, letters, "node-000", *size)
    assert len(drawn) == size[1] and all(len(line) == size[0] for line in drawn)
    assert all(len(letter) == 1 for line in drawn for letter, _ in line)


async def test_shares_without_zones_are_of_the_largest_owners():
    async with on_stage(MembersPane(), state=joined(60, zones=0)) as (stage, _):
        assert "no zones" in picture(stage) and "shares" in picture(stage)
        largest = place(joined(60, zones=0)).by_share[0]
        assert f"A {largest}" in words(stage, "legend")
        rows = [line for line in stage.lines() if "● up" in line]
        assert "▸A ● up" in rows[0], "the letter of the table is that of the picture"


async def test_p_hides_the_picture_and_shows_it_again():
    async with on_stage(MembersPane(), state=joined(3)) as (stage, pilot):
        assert "address" not in stage.text()
        await pilot.press("p")
        await pilot.pause()
        assert "address" in stage.text() and "10.0.0.1:7000" in stage.text()
        await pilot.press("p")
        await pilot.pause()
        assert "3 members" in picture(stage)


async def test_a_click_on_the_band_selects_its_owner():
    state = joined(3)
    async with on_stage(MembersPane(), state=state) as (stage, pilot):
        shown_picture = stage.query_one(RingPicture)
        size = shown_picture.size
        assert not crowded(stage.pane.placement, *size)
        spot = spots(*size)[0]
        owner = ring_of(state).replicas_at(int(spot.turn * SPACE))[0]
        await pilot.click(RingPicture, offset=(spot.x, spot.y))
        await pilot.pause()
        assert stage.pane.subject() == Subject("member", owner)


# --- the table


async def test_members_are_sorted_by_share_id_and_state():
    state = after(
        joined(5),
        MemberUpdate("node-003", state="down"),
        MemberUpdate("node-001", state="draining"),
        MemberJoin("new", state="joining"),
    )
    async with on_stage(MembersPane(), state=state) as (stage, pilot):
        assert ids(stage)[:3] == ["node-003", "node-001", "new"]
        await pilot.press("r")
        assert ids(stage)[-1] == "node-003"
        await pilot.press("o")
        assert ids(stage) == sorted(state.members)
        await pilot.press("o")
        assert tuple(ids(stage)) == place(state).by_share
        assert "6 members  ✗ 1  ◐ 1  ◌ 1  ● 3" in stage.text()


async def test_every_state_has_a_sign_and_a_word():
    state = after(
        joined(2), MemberUpdate("node-000", state="down"), MemberJoin("new", state="joining")
    )
    async with on_stage(MembersPane(), state=state) as (stage, _):
        text = stage.text()
        assert "✗ down" in text and "● up" in text and "◌ joining" in text


async def test_a_click_on_a_heading_sorts():
    async with on_stage(MembersPane(), state=joined(4), size=(160, 50)) as (stage, pilot):
        heading = next(line for line in stage.lines() if "state▴" in line)
        left = stage.query_one(RowTable).region.x
        await pilot.click(RowTable, offset=(heading.index("id") - left, 0))
        assert ids(stage) == sorted(ids(stage))
        await pilot.click(RowTable, offset=(heading.index("id") - left, 0))
        assert ids(stage) == sorted(ids(stage), reverse=True)


async def test_slash_filters_and_escape_shows_all():
    state = after(joined(12), MemberJoin("other"))
    async with on_stage(MembersPane(), state=state) as (stage, pilot):
        await pilot.press("slash", *"node-01", "enter")
        assert sorted(ids(stage)) == ["node-010", "node-011"]
        assert "2 ids begin with 'node-01'" in stage.text()
        await pilot.press("down")
        assert stage.pane.subject().name.startswith("node-01")
        await pilot.press("slash", *"99")
        assert ids(stage) == [] and "escape shows all again" in stage.text()
        await pilot.press("escape")
        assert len(ids(stage)) == 13


async def test_the_one_selected_is_told():
    state = after(
        joined(3),
        MemberJoin("given", zone="z", tokens=(5, 2**63), attributes={"rack": "r1"}),
    )
    view = View(log=(LogLine(0, "info", "member given", "joined in slot 4"),))
    async with on_stage(MembersPane(), view, state) as (stage, pilot):
        await pilot.press("slash", *"given", "enter")
        detail = " ".join(words(stage, "detail").split())
        assert "▸ given ● up" in detail
        assert "2 tokens given" in detail
        assert "rack=r1" in detail and "since slot" in detail
        await pilot.press("p")
        await pilot.pause()
        assert "last: joined in slot 4" in words(stage, "detail")


async def test_k_says_who_owns_a_key():
    state = joined(6)
    async with on_stage(MembersPane(), state=state) as (stage, pilot):
        await pilot.press("k")
        assert "type a key" in words(stage, "detail")
        await pilot.press(*"user42")
        detail = words(stage, "detail").splitlines()
        assert detail[0] == f"token {key_token('user42'):016x}"
        replicas = ring_of(state).replicas("user42")
        named = [(line[:11].strip(), line[11:].split()[1]) for line in detail[1::2]]
        roles = ("pick gives", "first owner", "owner", "owner")
        assert named == list(zip(roles, (replicas[0], *replicas), strict=True))
        await pilot.press("escape")
        assert "token " not in words(stage, "detail").splitlines()[0]
        assert stage.query_one(RowTable).has_focus


async def test_k_on_an_empty_ring():
    async with on_stage(MembersPane()) as (stage, pilot):
        await pilot.press("k", "x")
        assert "nobody: the ring is empty" in words(stage, "detail")


async def test_a_member_is_explained_from_the_state():
    state = after(joined(3), MemberUpdate("node-001", state="draining"))
    async with on_stage(MembersPane(), state=state) as (stage, _):
        subject = Subject("member", "node-001")
        told = stage.pane.explain(subject, stage.view, stage.feed)
        assert "draining" in told and "hand over" in told
        assert stage.pane.explain(Subject("voter", "1"), stage.view, stage.feed) is None


async def test_ids_from_outside_are_shown_as_they_are():
    state = after(EMPTY, MemberJoin("[b]x[/b]\x1b[31m", zone="a\nb"))
    async with on_stage(MembersPane(), state=state, size=(160, 50)) as (stage, _):
        assert "[b]x[/b]\\x1b[31m" in stage.text()
        assert "a\\nb" in words(stage, "legend")


async def test_another_theme_is_drawn_at_once():
    async with on_stage(MembersPane(), state=joined(3)) as (stage, pilot):
        table = stage.query_one(RowTable)

        def colours():
            return [{each.style.bgcolor.name for each in table.render_line(y)} for y in (0, 1, 6)]

        dark = colours()
        stage.theme = "textual-light"
        await pilot.pause()
        assert all(before.isdisjoint(now) for before, now in zip(dark, colours(), strict=True))


# --- what moves


async def test_moves_in_progress_are_told():
    async with on_stage(MembersPane(), state=joined(5)) as (stage, pilot):
        assert words(stage, "moves") == "moves in progress: none"
        stage.listener.state = after(
            joined(5),
            MemberUpdate("node-002", state="draining"),
            MemberJoin("new", zone="zone-2", state="joining"),
        )
        stage.pane._next_s = 0
        await shown(stage, pilot)
        told = words(stage, "moves")
        assert "draining: " in told and "joining: " in told and "% to copy, " in told
        assert "node-002 → " in told and "→ new" in told


async def test_the_last_change_is_told_with_its_slot():
    async with on_stage(MembersPane(), state=joined(5), size=(160, 50)) as (stage, pilot):
        stage.listener.state = after(joined(5), MemberJoin("new", zone="zone-2"))
        stage.pane._next_s = 0
        await shown(stage, pilot)
        told = words(stage, "moves")
        assert told.startswith("moves in progress: none\nlast change, slot 6: new; ")
        assert "to copy" in told
        assert "→ new" in told


async def test_a_setting_changes_the_ring_too():
    async with on_stage(MembersPane(), state=joined(5), size=(160, 50)) as (stage, pilot):
        stage.listener.state = after(joined(5), ConfigPut("ring/replication_factor", "2"))
        stage.pane._next_s = 0
        await shown(stage, pilot)
        assert "2 copies" in picture(stage)
        told = " ".join(words(stage, "moves").split())
        assert "slot 6: ring/replication_factor; nothing to copy" in told


# --- what it costs


async def test_nothing_is_worked_out_while_neither_members_nor_ring_settings_change():
    async with on_stage(MembersPane(), state=joined(5)) as (stage, _):
        placement = stage.pane.placement
        stage.pane._next_s = 0
        stage.listener.state = after(joined(5), ConfigPut("colour", "blue"))
        stage.listener.state = after(stage.pane._state, ConfigPut("colour", "blue"))
        stage.draw()
        assert not stage.pane._working
        assert stage.pane.placement is placement


async def test_changes_in_quick_succession_are_worked_out_together():
    async with on_stage(MembersPane(), state=joined(50)) as (stage, pilot):
        state = stage.listener.state
        worked_out = []
        stage.pane._next_s = float("inf")
        for at in range(10):
            state = after(state, MemberLeave(f"node-{at:03}"))
            stage.listener.state = state
            stage.draw()
            worked_out.append(stage.pane._working)
        assert not any(worked_out)
        assert "working out the newest" in stage.text()
        stage.pane._next_s = 0
        await shown(stage, pilot)
        assert len(ids(stage)) == 40
        assert stage.pane.placement.newest.members == 10


@pytest.mark.parametrize("size", SIZES)
async def test_the_recorded_cluster_is_shown(recorded, size):
    async with on_stage(MembersPane(), state=recorded, size=size) as (stage, pilot):
        assert "12,486 members" in words(stage, "summary")
        assert "99,888 tokens" in stage.text() and "shares" in picture(stage)
        await pilot.press("end")
        await pilot.pause()
        assert stage.pane.subject() == Subject("member", ids(stage)[12_485])
        name = ids(stage)[77]
        await pilot.press("o", "slash", *name, "enter")
        assert ids(stage)[0] == name
        assert stage.query_one(RowTable).scroll_offset.y == 0


async def test_the_recorded_cluster_never_holds_up_the_screen(recorded, monkeypatch):
    """The ring is worked out in a thread, in steps: a sort of all tokens would keep the GIL."""
    steps, with_changes = [], Ring.with_changes

    def stepping(ring, changes):
        changes = list(changes)
        steps.append(len(changes))
        return with_changes(ring, changes)

    monkeypatch.setattr(Ring, "with_changes", stepping)
    stage = Stage(MembersPane(), state=recorded)
    async with stage.run_test(size=(160, 50)) as pilot:
        # Without the batch, the count would grow with each frame that is painted while it waits.
        with Work() as work, stage.batch_update():
            stage.draw()
            assert "working out the ring" in words(stage, "summary")
            await stage.workers.wait_for_complete()
        turns = [work.lines]
        await pilot.pause()
        assert sum(steps) == len(recorded.members) and max(steps) <= 100
        for at, name in enumerate(list(recorded.members)[:5]):
            stage.listener.state = after(stage.listener.state, MemberLeave(name))
            stage.pane._next_s = 0
            with Work() as work:
                stage.draw()
                await stage.workers.wait_for_complete()
            turns.append(work.lines)
            await pilot.pause()
            assert len(ids(stage)) == 12_485 - at
        assert max(turns) < 25 * len(recorded.members), "lines in the screen's thread"


# --- several rings


def with_rings(*more):
    return after(
        apply(EMPTY, 1, encode_command(LevelRaise(5)))[0],
        ConfigPut("ring/cache/prefix", "cache/"),
        ConfigPut("ring/jobs/prefix", "[jobs]"),
        *(MemberJoin(f"cache/{at}", zone=f"zone-{at}") for at in range(3)),
        *more,
    )


async def test_a_key_in_the_footer_goes_from_ring_to_ring():
    async def press():
        await pilot.press("n")
        await shown(stage, pilot)

    async with on_stage(MembersPane(), state=joined(1)) as (stage, pilot):
        assert "n" not in stage.active_bindings and "ring 1 of" not in stage.text()
    async with on_stage(MembersPane(), state=with_rings(MemberJoin("a"))) as (stage, pilot):
        assert stage.active_bindings["n"].binding.show
        assert ids(stage) == ["a"] and "100 %" in stage.text()
        assert "ring 1 of 3: default, all other ids\n1 member " in words(stage, "summary")
        told = stage.pane.explain(Subject("member", "cache/1"), stage.view, stage.feed)
        assert "in the ring `cache`" in told and "It owns" not in told
        await press()
        assert sorted(ids(stage)) == ["cache/0", "cache/1", "cache/2"]
        assert "ring 2 of 3: cache, ids cache/…\n3 members" in words(stage, "summary")
        assert sum(held.owned for held in stage.pane.placement.holdings.values()) == SPACE
        await press()
        assert "ids [jobs]…" in stage.text() and "no member has joined yet" in stage.text()
        stage.listener.state = after(stage.listener.state, ConfigDelete("ring/jobs/prefix"))
        await shown(stage, pilot)
        assert ids(stage) == ["a"], "the chosen ring is gone"


async def test_it_begins_with_the_first_ring_that_has_members():
    async with on_stage(MembersPane(), state=with_rings()) as (stage, _):
        assert stage.pane.placement.name == "cache"


@pytest.mark.parametrize("name", ["", "jobs"])
def test_the_layout_of_each_ring_follows_changes_in_both_directions(name):
    states = [with_rings(ConfigPut("ring/jobs/tokens_per_weight", "4"), MemberJoin("j/1"))]
    for step in (
        (MemberJoin("[jobs]1"), MemberJoin("[jobs]2"), MemberJoin("a")),
        (ConfigPut("ring/jobs/replication_factor", "1"), ConfigPut("ring/spread", "none")),
        (MemberUpdate("[jobs]1", state="draining"), MemberLeave("j/1")),
        (
            *map(MemberLeave, ("[jobs]1", "[jobs]2")),
            *(
                ConfigDelete(f"ring/jobs/{part}")
                for part in ("replication_factor", "tokens_per_weight", "prefix")
            ),
            ConfigPut("ring/jobs/prefix", "j/"),
            *map(MemberJoin, ("j/1", "[jobs]2")),
        ),
    ):
        states.append(after(states[-1], *step))
    layout = None
    for state in (*states, *states[-2::-1]):  # a replay may go back
        layout, afresh = place(state, layout, name), place(state, None, name)
        assert list(layout.ring.ranges()) == list(ring_of(state, name).ranges())
        assert (layout.holdings, layout.leaving) == (afresh.holdings, afresh.leaving)
        assert list(layout.members) == [member.id for member in members_of(state, name)]


async def test_rings_that_are_being_worked_out_are_not_called_empty():
    stage = Stage(MembersPane(), state=with_rings())
    async with stage.run_test(size=(80, 24)):
        stage.draw()
        stage.pane._draw()  # as at a resize
        assert words(stage, "summary").strip() == "working out the ring cache…"
        assert stage.query_one(RingPicture).opacity == stage.query_one(".detail").opacity == 0
        await stage.workers.wait_for_complete()
        assert f"{len(stage.pane.placement.members)} members" in words(stage, "summary")
        assert stage.query_one(RingPicture).opacity == stage.query_one(".detail").opacity == 1
