"""What a voter counts of its service, and how that gets into its tips and its vitals."""

import anyio
from msgspec.structs import replace

from tests.add_ons.service.groups import BUCKET, KEY, LocalGroup, cut
from tests.add_ons.service.local import Local
from tests.voters.here import SOON_S
from tests.voters.server.streams import (
    BALLOT,
    DIGEST,
    WORST_BALLOT,
    Stream,
    some_roster,
    worst_digest,
)
from trex_paxos.core.metadata.calls import Moved
from trex_paxos.core.monitoring.services import count_buckets, unpack_buckets
from trex_paxos.core.monitoring.vitals import REPORT_S, decode_vitals
from trex_paxos.core.wire.messages import Transition
from trex_paxos.service import command, query
from trex_paxos.service.calls import counts
from trex_paxos.service.calls.figures import PAGE_METHODS, PAGE_S
from trex_paxos.testing import open_cluster

SIZE = (900, 7)


class Till:
    notes: list[str]

    def __init__(self) -> None:
        self.notes = []

    @command
    def note(self, text: str) -> int:
        self.notes.append(text)
        return 1 // len(text)

    @query
    def first(self) -> str:
        return self.notes[0]

    @query
    def wrong(self) -> int:
        return "no number"


def figures(local):
    return local.machine.figures(SIZE)


def counted(found):
    return {each.name: (each.calls, each.errors) for each in found.methods}


def test_calls_that_ran_are_counted_with_their_errors():
    till = Local(Till)
    before = till.snapshot()
    till.result("first"), till.result("wrong")
    assert till.snapshot() == before, "counts are no part of the state"
    till("note", "a"), till.result("note", ""), till("first")
    till.machine.query(till.machine.service.methods["note"].encode_call(("refused",), {}))
    till.machine.restore(before)
    assert counted(figures(till)) == {"note": (2, 1), "first": (2, 1), "wrong": (1, 1)}
    assert figures(till).buckets == b""


def test_the_time_of_calls_is_added_up(monkeypatch):
    till, took_ns = Local(Till), iter((3_000_000, 9_000_000, 1_000_000))
    monkeypatch.setattr("trex_paxos.service.machine.perf_counter_ns", lambda: 500)
    monkeypatch.setattr(counts, "perf_counter_ns", lambda: 500 + next(took_ns))
    for _ in range(3):
        till("note", "a")
    (note,) = (each for each in figures(till).methods if each.is_command)
    assert (note.time_us, note.longest_us) == (13_000, 9_000)


def test_both_groups_show_a_move_until_it_ends():
    source, target = LocalGroup(name="a"), LocalGroup(name="b")

    def states():
        return [unpack_buckets(figures(each).buckets)[BUCKET] for each in (source, target)]

    source("write", KEY, "first")
    assert states() == ["serving", "elsewhere"]
    source.step("freeze", 1, to="b")
    assert isinstance(source.result("write", KEY, "waits"), Moved)
    whole = source.part(1)
    first, *rest = cut(whole.data, whole.source, 16)
    target.step("install", 1, first)
    assert states() == ["leaving", "arriving"]
    for part in rest:
        target.step("install", 1, part)
    source.step("drop", 1)
    assert states() == ["elsewhere", "serving"]
    assert count_buckets(figures(source).buckets)["serving"] == 255
    assert counted(figures(source))["write"] == (1, 0)


def wide_machine(methods):
    def made():
        def method(self, name: str) -> None: ...

        return command(key="name")(method)

    names = [f"m{at}_{'ü' * 200}" for at in range(methods)]
    machine = LocalGroup(type("Wide", (), {name: made() for name in names}), "a").machine
    for each in machine.counts.values():
        each.calls = each.errors = 1 << 40
        each.time_ns = each.longest_ns = 1 << 60
    return machine


def test_hundreds_of_methods_with_long_names_take_turns_in_one_datagram():
    machine, stream, roster, seen = wide_machine(303), Stream(), some_roster(), set()
    changes = tuple(Transition(at, 9, "leader", BALLOT, 1, 9, "y" * 96) for at in range(8))
    for turn in range(303 // PAGE_METHODS + 1):
        page = machine.figures_page(SIZE, turn * 2 * PAGE_S)
        assert machine.figures_page(SIZE, (turn * 2 + 0.5) * PAGE_S) is None
        digest = replace(DIGEST, transitions=changes, service=page)
        stream.publisher.tip(BALLOT, True, digest, lambda most: roster.digest(0, most))
        (tip,) = stream.sent()
        assert tip.digest.service == page and tip.digest.transitions[-3:] == changes[-3:]
        seen |= {each.name.partition("_")[0] for each in page.methods}
    assert len(seen) == len(machine.figures(SIZE).methods) == 303


def test_the_figures_give_way_in_a_tip_that_is_full_of_alarms():
    stream, roster = Stream(), some_roster()
    digest = replace(worst_digest(), service=wide_machine(5).figures_page(SIZE, 0))
    stream.publisher.tip(WORST_BALLOT, True, digest, lambda most: roster.digest(0, most))
    (tip,) = stream.sent()
    assert tip.digest.service is None and tip.digest.transitions


async def test_a_running_voter_reports_calls_size_and_read_replicas():
    async with open_cluster(service=Till, deadline_s=SOON_S) as cluster:
        till, voter = await cluster.service(), await cluster._leader()
        await till.note("a" * 50_000)
        await cluster.replica()
        reports = []
        voter._periodic.archive.monitors, voter._periodic.archive.report = True, reports.append
        with anyio.fail_after(SOON_S):
            while True:
                await anyio.sleep(REPORT_S)
                vitals = reports and decode_vitals(reports[-1])
                if vitals and vitals.read_replicas and vitals.service.state_bytes > 50_000:
                    break
        assert vitals.service.state_bytes < 52_000 and counted(vitals.service)["note"] == (1, 0)
        await till.note("b" * 50_000)
        await (await cluster.driver()).snapshot_now(voter.config.voter)
        assert voter._report.state_size[0] > 100_000
