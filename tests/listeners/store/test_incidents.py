"""``slot_at``, ``member_health_at`` and ``member_events``, against a model made of the states."""

from __future__ import annotations

from contextlib import closing
from datetime import datetime, timedelta
from functools import partial

import pytest
from msgspec.structs import replace

from tests.listeners.feed import AWKWARD, BALLOT, CLUSTER_ID, GENESIS, Feed
from tests.listeners.store.reading import opened, run
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.metadata.commands import (
    ConfigDelete,
    ConfigPut,
    LeaseExpire,
    LeaseGrant,
    LeaseRevoke,
    LevelRaise,
    MemberJoin,
    MemberLeave,
    MemberUpdate,
    NodeHold,
    Txn,
    encode_command,
)
from trex_paxos.core.metadata.members.conditions import condition_of
from trex_paxos.core.metadata.members.marks import Cause, Marks, with_marks
from trex_paxos.core.metadata.rings.specs import ring_name_of
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.wire.messages import Kind, Value
from trex_paxos.listeners.changes import difference
from trex_paxos.listeners.sql.queries import SqlInvalidError, run_select
from trex_paxos.listeners.store.database import Store
from trex_paxos.listeners.store.history import Bridge
from trex_paxos.listeners.store.load import Stored

EPOCH = datetime.fromisoformat("1970-01-01")
WHYS = ("starting", "standby", "stopped", "silent", "failing", "drained", "set down")
NOON_MS = 1_798_977_600_000
"""2027-01-03 12:00 UTC."""


def time_of(time_ms):
    return EPOCH + timedelta(milliseconds=time_ms)


def ring_of(state, member):
    return ring_name_of(state.rings, member) or "default"


class Story(Feed):
    """A feed that remembers the state, time and command of each slot, and which slots are lost."""

    def __init__(self, seed=0):
        super().__init__(seed)
        self.now_ms = NOON_MS
        self.states, self.times, self.commands, self.lost = {0: EMPTY}, {}, {}, set()

    def value(self, value):
        slot = super().value(value)
        self.states[self.slot] = self.metadata
        if value.time_ms:
            self.times[self.slot] = value.time_ms
        return slot

    def begin(self, level=LEVEL):
        genesis, _ = Feed().start()
        slots = [self.value(genesis.value)]
        return [*slots, self.after(0, LevelRaise(level))] if level > 1 else slots

    def after(self, step_ms, command):
        self.now_ms += step_ms
        slot = self.value(Value(Kind.ENGINE, BALLOT, self.now_ms, command=encode_command(command)))
        self.commands[self.slot] = command
        return replace(slot, writer=f"writer-{self.slot}")

    def some(self):
        draw = self.random
        if draw.random() < 0.05:
            return self.noop()
        return self.after(draw.choice((0, 1, 700, 2000, 2000, -1500)), self._some_command())

    def _some_command(self):
        draw = self.random
        member = f"{draw.choice(('web', 'db'))}-{draw.randrange(3)}"
        lease = draw.choice(sorted(self.metadata.leases) or [0])
        marks = Marks(
            grace_ms=1000,
            down=draw.choice((None, None, "stopped", "stopped", "silent", "failing")),
            since_ms=draw.choice((0, self.now_ms)),
            error=draw.choice(("", *[draw.choice(list(Cause)).value + draw.choice(AWKWARD)] * 3)),
            set_state=draw.choice(("",) * 8 + ("draining", "down", "joining")),
        )
        attributes, zone = with_marks({}, marks), draw.choice((None, "a", "b"))
        ring = draw.choice(("ring/front/prefix", "ring/back/prefix"))
        prefix = draw.choice(("web", "db"))
        leaves = [MemberLeave(name) for name in self.metadata.members if name.startswith(prefix)]
        weighted = (
            (10, MemberUpdate(member, state=marks.state, attributes=attributes)),
            (1, MemberUpdate(member, state=draw.choice(("up", "down", "draining")), attributes={})),
            (1, MemberUpdate(member, zone=zone)),
            (2, MemberJoin(member, None, zone, 1, marks.state, attributes)),
            (4, MemberJoin(member, zone=zone, lease=lease)),
            (1, MemberLeave(member)),
            (3, LeaseGrant(1000)),
            (1.5, LeaseExpire(lease)),
            (0.5, LeaseRevoke(lease)),
            (0.5, Txn((), (ConfigPut("other", "key"), LeaseRevoke(lease)))),
            (1, Txn((), (*sorted(leaves, key=str), ConfigPut(ring, prefix)))),
            (1, Txn((), (*sorted(leaves, key=str), ConfigDelete(ring)))),
            (1, Txn((), (NodeHold(f"node-{draw.randrange(2)}", lease, True, True),))),
        )
        weights, commands = zip(*weighted, strict=True)
        return draw.choices(commands, weights)[0]

    def stored(self):
        return Stored(self.slot, self.chain, GENESIS, self.sessions, self.metadata)

    def skip(self, store, count):
        """Leave a gap of ``count`` slots in the history of ``store``."""
        before = self.stored()
        self.lost.update(self.some().slot for _ in range(count))
        store.reset(*self.stored())
        if store.fills:
            bridge = Bridge(before.slot, difference(before.metadata, self.metadata))
            assert store.fill(self.slot + 1, self.stored(), (), bridge)

    # --- the model

    def slot_at(self, time_ms):
        """The slot, or words of the error."""
        kept = {slot: at_ms for slot, at_ms in self.times.items() if slot not in self.lost}
        found = max((slot for slot, at_ms in kept.items() if at_ms <= time_ms), default=None)
        if found is None:
            return "before the history"
        following = min((slot for slot in kept if slot > found), default=self.slot + 1)
        is_in_gap = kept[found] < time_ms and self.lost & set(range(found, following))
        return "in a gap" if is_in_gap else found

    def health_at(self, slot):
        state, rows = self.states[slot], []
        for member in state.members.values():
            why, since_ms, error = condition_of(member)
            since = since_ms and time_of(since_ms)
            if member.node is None:
                rows.append((ring_of(state, member.id), member.id, member.state, why, since, error))
        return sorted(rows)

    def events(self):
        for slot in sorted(self.times.keys() - self.lost):
            before, after = self.states[slot - 1], self.states[slot]
            for name in sorted({*before.members, *after.members}):
                old, new = before.members.get(name), after.members.get(name)
                if (new or old).node is None and (what := self._event(slot, old, new)):
                    ring, time = ring_of(after if new else before, name), time_of(self.times[slot])
                    yield time, slot, ring, name, (new or old).zone, *what, f"writer-{slot}"

    def _event(self, slot, old, new):
        if new is None:
            why, _, error = condition_of(old)
            if old.lease == 0 or old.lease in self.states[slot].leases:
                return "left", why, error
            is_expiry = isinstance(self.commands[slot], LeaseExpire)
            return "left", "lease expired" if is_expiry else "lease revoked", error
        why, _, error = condition_of(new)
        if old is None:
            return "joined", why, error
        is_same = (old.state, condition_of(old).why) == (new.state, why)
        return None if is_same else (new.state, why, error)


def refusal(store, sql):
    with pytest.raises(SqlInvalidError) as caught:
        run(store, sql)
    return str(caught.value)


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.full) for n in (1, 2, 3))])
def test_times_health_and_events_are_those_of_the_model(tmp_path, seed):
    story, asked = Story(seed), 30 if seed else 4
    with closing(Store.open(tmp_path / "store.duckdb", CLUSTER_ID, "l", fills=True)) as store:
        store.write(story.batch([*story.begin(), story.after(0, ConfigPut("ring/s/prefix", "n"))]))
        for _ in range(2):
            store.write(story.batch([story.some() for _ in range(400)]))
            story.skip(store, 30)
        store.write(story.batch([story.some() for _ in range(200)]))

        events = run(store, "FROM member_events ORDER BY slot, id").rows
        assert list(events) == list(story.events())
        assert {event[6] for event in events} == {None, *WHYS, "lease expired", "lease revoked"}
        assert {event[2] for event in events} == {"default", "front", "back"}
        assert any(state.nodes for state in story.states.values())

        for slot in story.random.sample(sorted(story.states.keys() - story.lost), asked):
            assert list(run(store, f"FROM member_health_at({slot})").rows) == story.health_at(slot)
        assert list(run(store, "FROM member_health").rows) == story.health_at(story.slot)

        in_gaps = story.random.sample(sorted(story.lost & story.times.keys()), asked // 2)
        for slot in (2, *in_gaps, *story.random.sample(sorted(story.times), asked)):
            for time_ms in (story.times[slot] - 1, story.times[slot]):
                sql, wanted = f"SELECT slot_at('{time_of(time_ms)}')", story.slot_at(time_ms)
                if isinstance(wanted, str):
                    assert wanted in refusal(store, sql)
                else:
                    assert run(store, sql).rows == ((wanted,),)


@pytest.mark.full
def test_members_down_at_lists_who_was_down_or_had_left_within_the_hour(tmp_path):
    story, minute_ms = Story(), 60_000
    slots = [*story.begin(), story.after(0, LeaseGrant(1000))]
    lease = story.slot
    for minutes, command in (
        *((0, MemberJoin(name)) for name in ("up", "old", "back", "later")),
        (0, MemberJoin("dead", lease=lease)),
        (0, MemberJoin("drained", state="draining")),
        (1, MemberLeave("old")),  # 12:01
        (1, LeaseExpire(lease)),
        (1, MemberLeave("back")),
        (1, MemberJoin("back")),  # 12:04
        (60, MemberLeave("later")),
        (0, MemberJoin("dead")),
    ):
        slots.append(story.after(minutes * minute_ms, command))
    dead = ("default", "dead", "left", "lease expired", time_of(NOON_MS + 2 * minute_ms), None)
    drained = ("default", "drained", "draining", "drained", None, None)
    with opened(tmp_path) as store:
        store.write(story.batch(slots))
        for time in ("'2027-01-03 13:02'", "'2027-01-03 14:01:30+01'"):
            assert run(store, f"FROM members_down_at({time})").rows == (dead, drained)
        ask = partial(run, store, "SELECT id FROM members_down_at(?)")
        assert ask(params=["2027-01-03 12:03"]).rows == (
            ("back",),
            ("dead",),
            ("drained",),
            ("old",),
        )
        assert ask(params=[time_of(story.now_ms)]).rows == (("drained",), ("later",))
        column = "SELECT (SELECT count(*) FROM members_down_at(time)) FROM commits WHERE slot = ?"
        assert run(store, column, params=[story.slot]).rows == ((2,),)
        assert "before the history" in refusal(store, "FROM members_down_at('2027-01-03')")
        assert "CST is ambiguous" in refusal(store, "FROM members_down_at('2027-01-03 7:00 CST')")


def test_a_gap_without_a_bridge_has_no_events_and_rings_change_within_it(tmp_path):
    story = Story()
    with opened(tmp_path) as store:
        commands = ConfigPut("ring/old/prefix", "web"), MemberJoin("web-1"), MemberJoin("db-1")
        store.write(story.batch([*story.begin(), *(story.after(1000, each) for each in commands)]))
        for command in (
            MemberLeave("web-1"),
            MemberLeave("db-1"),
            ConfigDelete("ring/old/prefix"),
            ConfigPut("ring/new/prefix", "db"),
            MemberJoin("db-1"),
        ):
            story.after(1000, command)
        store.reset(*story.stored())
        assert "in a gap" in refusal(store, "SELECT slot_at('2030-01-01')")
        commands = MemberJoin("web-2"), MemberLeave("db-1")
        store.write(story.batch([story.after(1000, each) for each in commands]))
        assert run(store, "SELECT ring, id, event FROM member_events ORDER BY slot").rows == (
            ("old", "web-1", "joined"),
            ("default", "db-1", "joined"),
            ("default", "web-2", "joined"),
            ("new", "db-1", "left"),
        )


@pytest.mark.parametrize("level", [1, 5, 6])
def test_a_store_of_a_lower_level_has_them_too(tmp_path, level):
    story = Story()
    with opened(tmp_path) as store:
        assert "no slot with a time" in refusal(store, "SELECT slot_at(now())")
        assert "stored is slot 0" in refusal(store, "SELECT count(*) FROM member_health_at(1)")
        slots = [*story.begin(level), story.after(1000, MemberJoin("m", state="down"))]
        store.write(story.batch(slots))
        writer = f"writer-{story.slot}" if level == 6 else None
        events = run(store, "SELECT ring, event, why, writer FROM member_events").rows
        assert events == (("default", "joined", "set down", writer),)
        health = run(store, "FROM member_health_at(slot_at('2030-01-01'))").rows
        assert list(health) == story.health_at(story.slot)
        assert run(store, "FROM members_down_at('2030-01-01')").rows == health


@pytest.fixture(scope="module")
def hourly(tmp_path_factory):
    """A store in which slot N is at N o'clock, from 3 to 20, and adds the member and the key N."""
    story = Story()
    story.now_ms -= 10 * 3_600_000
    slots = story.begin()
    for hour in range(3, 21):
        command = Txn((), (MemberJoin(str(hour)), ConfigPut(str(hour), "")))
        slots.append(story.after(3_600_000, command))
    with opened(tmp_path_factory.mktemp("hourly")) as store:
        store.write(story.batch(slots))
        yield store


def test_a_time_is_utc_unless_it_has_a_zone_whatever_zone_duckdb_has(tmp_path, hourly):
    import duckdb

    times = (
        "'2027-01-03 14:03'",
        "' 2027-01-03T14:00:00.000 '",
        "'2027/01/03 14:59:59.999'",
        "'2027-01-03 15:03+01'",
        "'2027-01-03 15:03:00 +0100'",
        "'2027-01-03T08:33:00.5-05:30'",
        "'2027-01-03T14:03Z'",
        "'2027-01-03 14:03 UTC'",
        "'2027-01-03 15:03 Europe/Berlin'",
        "TIMESTAMP '2027-01-03 14:03:00'",
        "TIMESTAMP_NS '2027-01-03 14:03:00'",
        "TIMESTAMPTZ '2027-01-03 15:03:00+01'",
    )
    sql = f"SELECT {', '.join(f'slot_at({time})' for time in times)}"
    assert run(hourly, sql).rows == ((14,) * len(times),)
    for suffix in ("", ".wal"):
        copy = tmp_path / f"copy.duckdb{suffix}"
        copy.write_bytes(hourly.path.with_name(f"store.duckdb{suffix}").read_bytes())
    with duckdb.connect(tmp_path / "copy.duckdb") as connection:
        connection.execute("SET TimeZone = 'America/St_Johns'")
        assert run_select(connection, sql).rows == ((14,) * len(times),)


def test_slot_at_works_within_each_function_of_time_travel(hourly):
    at = "slot_at('2027-01-03 05:30')"
    for name in ("members_at", "config_at", "ring_members_at", "member_health_at"):
        assert run(hourly, f"SELECT count(*) FROM {name}({at})").rows == ((3,),)
    since = f"SELECT count(*) FROM diff({at}, slot_at(DATE '2027-01-04'))"
    assert run(hourly, since).rows == ((2 * 15,),)


@pytest.mark.parametrize("column", ["time", "slot", "text", "utc", "asked", "at_time", "part"])
def test_a_column_as_the_time_is_the_callers_column(hourly, column):
    times = f"(SELECT slot AS wanted, time AS {column} FROM commits WHERE slot IN (4, 9))"
    sql = f"SELECT wanted, slot_at({column}) FROM {times} ORDER BY wanted"
    assert run(hourly, sql).rows == ((4, 4), (9, 9))


def test_a_column_works_in_time_travel_too_and_must_be_the_callers(hourly):
    sql = """SELECT slot, (SELECT count(*) FROM member_health_at(slot_at(commits.time)))
        FROM commits WHERE slot IN (4, 9) ORDER BY slot"""
    assert run(hourly, sql).rows == ((4, 2), (9, 7))
    assert "time" in refusal(hourly, "SELECT slot_at(time)")


@pytest.mark.parametrize("name", ["given", "moment_a", "moments", "a", "slot"])
def test_no_name_within_a_macro_hides_the_callers(hourly, name):
    for call, rows in (("members_at({})", 3), ("diff(3, {})", 4), ("diff({}, 6)", 2)):
        column = f"SELECT (SELECT count(*) FROM {call.format(name)}) FROM (SELECT 5 AS {name})"
        table = f"WITH {name} AS (SELECT 5) SELECT count(*) FROM {call.format(f'(FROM {name})')}"
        assert run(hourly, column).rows == run(hourly, table).rows == ((rows,),)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT slot_at('2027-01-03 14:03 CST')",
        "SELECT slot_at(TIMESTAMPTZ '2027-01-03 14:03:00 CST')",
        "SELECT time AT TIME ZONE 'UTC' AT TIME ZONE 'cst' FROM commits",
        "SELECT slot FROM commits WHERE time AT TIME ZONE 'UTC' < '2027-01-03 14:03:00 CST'",
        "SELECT TIMESTAMPTZ_NS '2027-01-03 14:03:00 CST'",
        "SELECT ['2027-01-03 14:03:00 CST']::TIMESTAMPTZ[]",
        "SELECT (time || ' CST')::TIMESTAMPTZ FROM commits",
        "SELECT strptime('2027-01-03 14:03 CST', '%Y-%m-%d %H:%M %Z')",
        "SELECT TRY_STRPTIME('cst 2027', ['%Y', '%Z %Y'])",
        "SELECT '2027CST'.strptime('%Y%Z')",
        "SELECT make_timestamptz(2027, 1, 3, 14, 3, 0, 'CST')",
        "SELECT make_timestamptz(2027, 1, 3, 14, 3, 0, timezone := 'CST')",
        "SELECT time_bucket(INTERVAL 1 DAY, now(), 'CST')",
    ],
)
def test_an_ambiguous_abbreviation_is_rejected_wherever_it_is_a_zone(hourly, sql):
    assert "CST is ambiguous" in refusal(hourly, sql)
    assert run(hourly, "SELECT count(*) FROM config WHERE value = 'CST'").rows == ((0,),)


@pytest.mark.parametrize(
    "time",
    [
        "strptime('2027 CST', '%Y CST')",
        "strptime('2027 America/Chicago', '%Y %Z')",
        "strptime((SELECT '2027 UTC' WHERE 'art' <> 'b'), '%Y %Z')",
        "make_timestamptz(2027, 1, 3, 14, 3, 0, 'CST6CDT')",
        "TIMESTAMPTZ_NS '2027-01-03 14:03:00 CET'",
        "time_bucket(INTERVAL 1 DAY, now(), 'Europe/Bucharest')",
        "timezone((SELECT now() WHERE 'art' <> 'b'))",
    ],
)
def test_a_time_without_an_ambiguous_zone_is_accepted(hourly, time):
    assert run(hourly, f"SELECT {time} IS NULL").rows == ((False,),)


def test_an_ambiguous_abbreviation_is_rejected_in_a_parameter(hourly):
    with pytest.raises(SqlInvalidError, match="CST is ambiguous"):
        run(hourly, "SELECT strptime(?, ?)", params=["2027 CST", "%Y %Z"])


def test_the_time_that_is_converted_may_mention_an_abbreviation(hourly):
    time = "(SELECT max(time) FROM commits WHERE key = 'art')"
    assert run(hourly, f"SELECT {time} AT TIME ZONE 'UTC' IS NULL").rows == ((True,),)


def test_slot_at_refuses_a_time_after_the_last_that_is_known(hourly):
    ((slot, newest),) = run(hourly, "SELECT max(slot), max(time) FROM commits").rows
    later = newest + timedelta(hours=1)
    later_ms = (later - EPOCH) // timedelta(milliseconds=1)
    for known_until_ms, last in ((0, newest), (later_ms, later)):
        ask = partial(run, hourly, "SELECT slot_at(?)", known_until_ms=known_until_ms)
        assert ask(params=[last]).rows == ((slot,),)
        with pytest.raises(SqlInvalidError, match=f"can answer is {last} UTC"):
            ask(params=[last + timedelta(milliseconds=1)])


def test_slot_at_rejects_ambiguous_abbreviations_and_no_others(hourly):
    for zone in ("ART", "AST", "BST", "CST", "IST", "MST", "NST", "PST", "SST", "bst"):
        assert "Europe/London" in refusal(hourly, f"SELECT slot_at('2027-01-03 14:03 {zone}')")
    times = "15:03 CET", "09:03 EST", "23:03 JST"
    sql = "SELECT " + ", ".join(f"slot_at('2027-01-03 {time}')" for time in times)
    assert run(hourly, sql).rows == ((14,) * len(times),)


def test_what_is_no_time_or_no_slot_gets_advice(hourly):
    for wrong in ("'14:03'", "NULL", "7", "'2027-01-03 14:03 Nowhere'"):
        assert "is not a time. Give" in refusal(hourly, f"SELECT slot_at({wrong})")
    assert "begins at 2027-01-03 02:00:00 UTC" in refusal(hourly, "SELECT slot_at('2027-01-03')")
    for time in ("'2027-01-03 14:03'", "TIMESTAMP '2027-01-03 14:03:00'", "now()", "'14:03'"):
        assert "Give slot_at(time)" in refusal(hourly, f"FROM members_at({time})")
