"""The tab Members: each key, each state, from an empty ring to that of the recorded cluster."""

import colorsys
from collections import Counter

import pytest
from textual.color import Color

from tests.dashboard.stage import Stage, on_stage, shown
from tests.dashboard.staging import after, ids, joined, words
from tests.helpers.member_conditions import EVERY_CONDITION, SINCE_MS
from tests.helpers.work import Work
from trex_paxos.cli.importers.machine_events import commands, examine
from trex_paxos.core.metadata.commands import (
    ConfigDelete,
    ConfigPut,
    LevelRaise,
    MemberJoin,
    MemberLeave,
    MemberUpdate,
    encode_command,
)
from trex_paxos.core.metadata.ordered import STEP_ITEMS, Ordered
from trex_paxos.core.metadata.rings import members_of, ring_of
from trex_paxos.core.metadata.rings.ring import key_token
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.metadata.transitions import apply
from trex_paxos.dashboard.placement import SPACE, place
from trex_paxos.dashboard.state.view import View
from trex_paxos.dashboard.tabs.members import MembersPane
from trex_paxos.dashboard.widgets.lines import OWNER_COLOURS
from trex_paxos.dashboard.widgets.pane import Subject
from trex_paxos.dashboard.widgets.ring import LETTERS, Letters, RingPicture, circle
from trex_paxos.dashboard.widgets.rows import RowTable
from trex_paxos.health.evidence.heard import LogLine

SIZES = [(80, 24), (160, 50)]


def picture(stage):
    return stage.query_one(RingPicture).text()


def dots(stage):
    """The style of each dot of the picture, by column and half line."""
    found = {}
    for y, line in enumerate(stage.query_one(RingPicture).picture):
        for x, (sign, style) in enumerate((sign, style) for text, style in line for sign in text):
            if sign in "▀▄":
                for half, name in enumerate(style.split("/"), sign == "▄"):
                    found[x, 2 * y + half] = name
    return found


def mark(stage, member):
    """The sign and the style of the member in the table."""
    return stage.pane._cells(member)[0]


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


async def test_an_empty_ring_says_what_to_do():
    async with on_stage(MembersPane()) as (stage, pilot):
        said = " ".join(picture(stage).split())
        assert said == "The ring is empty. Add a member with: trex members join NAME"
        assert "No member has joined yet" in stage.text()
        assert stage.pane.subject() is None
        stage.listener.state = after(EMPTY, MemberJoin("new", state="joining"))
        stage.pane._next_s = 0
        await shown(stage, pilot)
        assert "No member owns a range yet" in " ".join(picture(stage).split())


async def test_the_band_has_the_colours_of_the_table_and_the_selected_member_is_marked():
    state = after(joined(5), MemberUpdate("node-003", state="down"))
    ring = ring_of(state)
    async with on_stage(MembersPane(), state=state, size=(160, 50)) as (stage, pilot):
        colours = {name: mark(stage, name)[1] for name in state.members}
        assert len(set(colours.values())) == 5
        assert [name for name in colours if colours[name].endswith("-dim")] == ["node-003"]
        await pilot.press("down")
        await pilot.pause()
        selected = stage.pane.subject().name
        outer, band = circle(*stage.query_one(RingPicture).size)
        wanted = {(dot.x, dot.y): colours[ring.replicas_at(dot.token)[0]] for dot in band}
        owners = {(dot.x, dot.y): ring.replicas_at(dot.token) for dot in outer}
        wanted |= {at: "strong" for at, names in owners.items() if names[0] == selected}
        assert dots(stage) == wanted and len(wanted) > 1000
        assert "zone-" not in words(stage, "legend") and stage.active_bindings["z"].binding.show

        await pilot.press("z")
        await pilot.pause()
        assert mark(stage, "node-001") == mark(stage, "node-004") != mark(stage, "node-002")
        assert "zone zone-2: " in words(stage, "legend")
        outer, _ = circle(*stage.query_one(RingPicture).size)  # the legend may have grown
        owners = {(dot.x, dot.y): ring.replicas_at(dot.token) for dot in outer}
        copies = {at for at, style in dots(stage).items() if style == "copy"}
        assert copies == {at for at, names in owners.items() if selected in names[1:]} != set()


async def test_without_colours_letters_say_the_same(monkeypatch):
    monkeypatch.setenv("NO_COLOR", "1")
    state = after(joined(3), MemberUpdate("node-001", state="down"))
    async with on_stage(MembersPane(), state=state, size=(160, 50)) as (stage, pilot):
        assert [mark(stage, name)[0] for name in sorted(state.members)] == ["A", "b", "C"]
        band = picture(stage).replace("3 members", "").replace("by range", "")
        assert set(band) == set("AbC● \n")
        await pilot.press("z")
        await pilot.pause()
        assert "○" in picture(stage) and "B zone zone-1" in words(stage, "legend")


async def test_of_many_members_the_share_that_does_not_serve_is_dim():
    down = [f"node-{at:03}" for at in range(0, 300, 3)]
    state = after(joined(300), *(MemberUpdate(name, state="down") for name in down))
    async with on_stage(MembersPane(), state=state, size=(160, 50)) as (stage, _):
        assert "by share" in picture(stage) and "100 not serving" in words(stage, "legend")
        drawn = Counter(dots(stage).values())
        assert drawn.pop("strong") < 6, "a small share is marked too"
        lost = sum(stage.pane.placement.of(name).owned for name in down) / SPACE
        assert drawn[mark(stage, down[0])[1]] / drawn.total() == pytest.approx(lost, abs=0.02)


def test_no_member_has_the_colour_of_a_warning_or_a_failure():
    for colour in OWNER_COLOURS:
        hue, _, _ = colorsys.rgb_to_hls(*Color.parse(colour).normalized)
        assert 80 < hue * 360 < 280


def test_tokens_run_clockwise_from_the_top():
    turn = {(dot.x, dot.y): dot.token / SPACE for dot in circle(40, 20)[0]}
    top, right = min(turn, key=lambda at: at[1]), max(turn, key=lambda at: at[0])
    bottom, left = max(turn, key=lambda at: at[1]), min(turn, key=lambda at: at[0])
    assert min(turn[top], 1 - turn[top]) < 0.1
    assert abs(turn[right] - 0.25) < 0.05
    assert abs(turn[bottom] - 0.5) < 0.1
    assert abs(turn[left] - 0.75) < 0.05
    assert right[0] - left[0] == bottom[1] - top[1], "it is round"


def test_a_member_keeps_its_letter():
    letters = Letters()
    letters.give(["b", "d"])
    assert [letters.of(name)[0] for name in "bd"] == ["A", "B"]
    letters.give(["a", "d", "c"])
    assert [letters.of(name)[0] for name in "dac"] == ["B", "A", "C"]
    letters.give([f"{at}" for at in range(len(LETTERS) + 1)])
    assert letters.of("1") == letters.of("2") != letters.of("2", serves=False)


async def test_no_size_breaks_the_picture():
    async with on_stage(MembersPane(), state=joined(1)) as (stage, pilot):
        drawn = stage.query_one(RingPicture)
        for size in [(1, 1), (3, 15), (24, 3), (12, 6), (13, 7)]:
            drawn.styles.width, drawn.styles.height = size
            await pilot.pause()
            for count in (0, 1, 60):
                drawn.show(place(joined(count)), "node-000")
                assert [len(line) for line in picture(stage).split("\n")] == [size[0]] * size[1]


async def test_the_picture_is_drawn_only_after_a_change():
    state = after(EMPTY, *EVERY_CONDITION[:5])
    async with on_stage(MembersPane(), state=state, size=(160, 50)) as (stage, pilot):
        before = stage.query_one(RingPicture).picture
        stage.view = View(now_ms=SINCE_MS + 42_000)
        await shown(stage, pilot)
        stage.pane._draw()
        assert stage.query_one(RingPicture).picture is before != ()


async def test_whole_addresses_come_before_the_picture_which_p_shows():
    address = "cache-1.example.org:11211"
    async with on_stage(MembersPane(), state=after(joined(2), MemberJoin("c", address))) as (
        stage,
        pilot,
    ):
        assert any("● up" in line and address in line for line in stage.lines())
        assert "▀" not in stage.text()
        await pilot.press("p")
        await pilot.pause()
        assert "▀" in stage.text()


@pytest.mark.parametrize("count", [3, 60])
async def test_a_click_on_the_band_selects_its_owner(count):
    state = joined(count)
    async with on_stage(MembersPane(), state=state, size=(160, 50)) as (stage, pilot):
        outer, band = circle(*stage.query_one(RingPicture).size)
        dot = next(dot for dot in band if dot.x == band[0].x + 3 and dot.y % 2 == 0)
        await pilot.click(RingPicture, offset=(dot.x, dot.y // 2))
        await pilot.pause()
        marked = {each.token for each in outer if dots(stage).get((each.x, each.y)) == "strong"}
        assert dot.token in marked
        if count == 3:
            assert stage.pane.subject().name == ring_of(state).replicas_at(dot.token)[0]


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
        assert "6 members ✗ 1 down ◐ 1 draining ◌ 1 joining ● 3 up" in " ".join(
            words(stage, "summary").split()
        )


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
    async with on_stage(MembersPane(), view, state, (160, 50)) as (stage, pilot):
        await pilot.press("slash", *"given", "enter")
        detail = " ".join(words(stage, "detail").split())
        assert "given  ● up" in stage.text()
        for value in ("Tokens: 2 given", "Attributes: rack=r1", "Joined: slot 4", "Address: none"):
            assert value in detail
        assert "Last event: joined in slot 4" in detail


async def test_k_says_who_owns_a_key():
    state = joined(6)
    async with on_stage(MembersPane(), state=state) as (stage, pilot):
        await pilot.press("k")
        assert "Type a key" in words(stage, "detail")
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
        assert "Nobody owns it: the ring is empty" in words(stage, "detail")


async def test_a_member_is_explained_from_the_state():
    state = after(joined(3), MemberUpdate("node-001", state="draining"))
    async with on_stage(MembersPane(), state=state) as (stage, _):
        subject = Subject("member", "node-001")
        told = stage.pane.explain(subject, stage.view, stage.feed)
        assert "draining" in told and "no new requests" in told
        assert stage.pane.explain(Subject("voter", "1"), stage.view, stage.feed) is None


async def test_ids_from_outside_are_shown_as_they_are():
    state = after(EMPTY, MemberJoin("[b]x[/b]\x1b[31m", zone="a\nb"))
    async with on_stage(MembersPane(), state=state, size=(160, 50)) as (stage, _):
        assert "[b]x[/b]\\x1b[31m" in stage.text()
        assert "Zone: a\\nb" in words(stage, "detail")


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
        assert words(stage, "moves") == "No move is in progress."
        stage.listener.state = after(
            joined(5),
            MemberUpdate("node-002", state="draining"),
            MemberJoin("new", zone="zone-2", state="joining"),
        )
        stage.pane._next_s = 0
        await shown(stage, pilot)
        told = words(stage, "moves")
        assert " ".join(told.split()).startswith("1 draining: no new requests. 1 joining: no new")


async def test_the_last_change_is_told_with_its_slot():
    async with on_stage(MembersPane(), state=joined(5), size=(160, 50)) as (stage, pilot):
        stage.listener.state = after(joined(5), MemberJoin("new", zone="zone-2"))
        stage.pane._next_s = 0
        await shown(stage, pilot)
        told = words(stage, "moves")
        assert told == "No move is in progress.\nLast change: new in slot 6."


async def test_moves_are_skipped_only_until_the_listener_has_caught_up():
    stage = Stage(MembersPane(), state=joined(5))
    stage.listener.ready = False
    async with stage.run_test(size=(160, 50)) as pilot:
        await shown(stage, pilot)
        stage.listener.state, stage.listener.lag, stage.pane._next_s = joined(20), 30, 0
        stage.draw()
        assert not stage.pane._working, "a state that the listener only passes"
        stage.listener.state, stage.listener.lag, stage.listener.ready = joined(50), 0, True
        await shown(stage, pilot)
        assert stage.pane.placement.ring.members == 50 and stage.pane.placement.newest is None
        stage.listener.state, stage.listener.ready, stage.pane._next_s = joined(400), False, 0
        await shown(stage, pilot)
        assert stage.pane.placement.newest.members == 350


async def test_a_setting_changes_the_ring_too():
    async with on_stage(MembersPane(), state=joined(5), size=(160, 50)) as (stage, pilot):
        stage.listener.state = after(joined(5), ConfigPut("ring/replication_factor", "2"))
        stage.pane._next_s = 0
        await shown(stage, pilot)
        assert "Owners of a key: 2, over 3 zones" in words(stage, "summary")
        told = " ".join(words(stage, "moves").split())
        assert "ring/replication_factor in slot 6." in told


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
        assert "Tokens: 99,888" in stage.text() and "by share" in picture(stage)
        await pilot.press("end")
        await pilot.pause()
        assert stage.pane.subject() == Subject("member", ids(stage)[12_485])
        name = ids(stage)[77]
        await pilot.press("o", "slash", *name, "enter")
        assert ids(stage)[0] == name
        assert stage.query_one(RowTable).scroll_offset.y == 0


async def test_the_recorded_cluster_never_holds_up_the_screen(recorded, monkeypatch):
    """The ring is worked out in a thread, in steps: a sort of all tokens would keep the GIL."""
    steps, of = [], Ordered.of

    def stepping(items):
        items = list(items)
        steps.append(len(items))
        return of(items)

    monkeypatch.setattr(Ordered, "of", staticmethod(stepping))
    stage = Stage(MembersPane(), state=recorded)
    async with stage.run_test(size=(160, 50)) as pilot:
        # Without the batch, the count would grow with each frame that is painted while it waits.
        with Work() as work, stage.batch_update():
            stage.draw()
            assert "working out the ring" in words(stage, "summary")
            await stage.workers.wait_for_complete()
        turns = [work.lines]
        await pilot.pause()
        tokens = stage.pane._placement.ring.tokens
        assert sum(steps) >= tokens > 10 * STEP_ITEMS and max(steps) <= 2 * STEP_ITEMS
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
        assert "n" not in stage.active_bindings and "Ring 1 of" not in stage.text()
    async with on_stage(MembersPane(), state=with_rings(MemberJoin("a"))) as (stage, pilot):
        assert stage.active_bindings["n"].binding.show
        assert ids(stage) == ["a"] and "100 %" in stage.text()
        assert "Ring 1 of 3: default, all other ids" in stage.text()
        told = stage.pane.explain(Subject("member", "cache/1"), stage.view, stage.feed)
        assert "in the ring `cache`" in told and "It owns" not in told
        await press()
        assert sorted(ids(stage)) == ["cache/0", "cache/1", "cache/2"]
        assert "Ring 2 of 3: cache, ids cache/…" in stage.text()
        assert sum(held.owned for held in stage.pane.placement.holdings.values()) == SPACE
        await press()
        assert "ids [jobs]…" in stage.text() and "No member has joined yet" in stage.text()
        assert "trex members join [jobs]NAME" in " ".join(picture(stage).split())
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
