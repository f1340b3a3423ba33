"""Values in parts at a listener: joining, forged parts, and repairs between listeners."""

from __future__ import annotations

from collections import Counter
from contextlib import closing

import pytest
from msgspec.structs import replace

from tests.helpers.credentials import held
from tests.listeners.backbone import Backbone, make_cluster
from tests.listeners.source.test_receiver import messages, until
from tests.listeners.workload import put
from trex_paxos.core.chain import FixedRun
from trex_paxos.core.stream.parts import SplitValue
from trex_paxos.core.stream.proof import tip_of
from trex_paxos.core.stream.repair_cache import PartPiece
from trex_paxos.core.wire.messages import RepairRequest
from trex_paxos.listeners.source.receiver import Source

SLOT = 2


@pytest.fixture
def backbone():
    """Genesis, and a value of five parts in SLOT."""
    with closing(Backbone(make_cluster())) as made:
        made.append(put("large", "x" * 4000))
        yield made


def source_on(backbone: Backbone, *, helps: bool = False) -> closing[Source]:
    return closing(Source(backbone.cluster, held(backbone.cluster), Counter(), helps=helps))


async def give(backbone: Backbone, source: Source, parts) -> None:
    """Multicast ``parts``, and wait until ``source`` has processed them."""
    expected = source.counters["datagrams"] + len(parts)
    for part in parts:
        backbone.send(part)
    await until(source, lambda: source.counters["datagrams"] >= expected)


def parts_of(value: bytes, backbone: Backbone):
    """The parts of another value for SLOT, under the genuine tip."""
    split, tip = SplitValue(value), tip_of(backbone.run(SLOT, SLOT))
    pieces = (PartPiece(SLOT, backbone.chains[1], split, n) for n in range(split.count))
    return [piece.message(tip, repair=False) for piece in pieces]


async def test_parts_in_any_order_become_a_proven_run(backbone):
    with source_on(backbone) as source:
        for part in reversed(backbone.parts(SLOT)):
            backbone.send(part)
        assert await messages(source, 1) == [(1, backbone.run(SLOT, SLOT))]


async def test_only_the_value_that_a_voter_signed_comes_out(backbone):
    other = parts_of(backbone.log[SLOT - 1][:-9] + b"?" + backbone.log[SLOT - 1][-8:], backbone)
    with source_on(backbone) as source:
        for forged, genuine in zip(other, backbone.parts(SLOT), strict=True):
            for part in (forged, replace(genuine, data=b"?" + genuine.data[1:]), genuine):
                backbone.send(part)
        assert await messages(source, 1) == [(1, backbone.run(SLOT, SLOT))]
        assert source.counters["dropped_forged"] == 1 and source.take() is None


async def test_parts_that_make_no_value_are_dropped(backbone):
    with source_on(backbone) as source:
        await give(backbone, source, parts_of(b"\xc1" * 2000, backbone))
        assert source.counters["dropped_body"] == 1


@pytest.mark.parametrize(
    "wrong",
    [{"slot": 0}, {"slot": 3}, {"chain_before": b""}, {"tip_chain": b""}, {"index": 5}],
    ids=str,
)
async def test_a_part_that_no_voter_sends_is_dropped(backbone, wrong):
    with source_on(backbone) as source:
        await give(backbone, source, [replace(backbone.parts(SLOT)[0], **wrong)])
        assert source.counters["dropped_body"] == 1


@pytest.mark.parametrize(("sender", "repair"), [(0, True), (9, False)])
async def test_parts_from_a_listener_or_an_unknown_voter_are_a_repair(backbone, sender, repair):
    with source_on(backbone) as source:
        for part in backbone.parts(SLOT, repair=repair):
            backbone.send(part, sender)
        assert await messages(source, 1) == [(0, backbone.run(SLOT, SLOT, repair=True))]


async def test_parts_of_a_delivered_slot_are_forgotten(backbone):
    with source_on(backbone) as source:
        await give(backbone, source, backbone.parts(SLOT)[1:])
        source.done(SLOT)
        assert source._verifier.joiner.parts == 0


async def test_a_listener_repairs_only_the_parts_that_another_lacks(backbone):
    parts = backbone.parts(SLOT)
    with source_on(backbone, helps=True) as helper:
        await give(backbone, helper, parts)
        helper.delivered(
            FixedRun(SLOT, backbone.chains[1], (backbone.log[1],), (backbone.chains[SLOT],))
        )
        with source_on(backbone) as lossy:
            await give(backbone, lossy, parts[::2])
            lossy.request(RepairRequest("lossy", helper.instance, SLOT, SLOT))
            await until(helper, lambda: helper.counters["repairs_told"])
            ((_, run),) = await messages(lossy, 1)
        assert run == backbone.run(SLOT, SLOT, repair=True)
        assert helper.counters["repairs_told"] == 2


async def test_a_request_for_other_parts_does_not_suppress_ones_own(backbone):
    serves, does_not = (RepairRequest("b", 2, SLOT, SLOT, ((SLOT, m),)) for m in (b"\1", b"\4"))
    with source_on(backbone) as source, source_on(backbone) as other:
        await give(backbone, source, backbone.parts(SLOT)[:2])
        for request in (does_not, serves):
            other._send(request, "repairs_sent")
        assert await messages(source, 1) == [(0, serves)]
