"""The figures of a service, as metrics and on the wire."""

import msgspec
from msgspec.structs import replace

from tests.core.monitoring.test_vitals import STATUS, VOTER_2
from trex_paxos.core.monitoring.services import pack_buckets, unpack_buckets
from trex_paxos.core.monitoring.vitals import decode_vitals, encode_vitals
from trex_paxos.core.stream.roster import Roster
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    ListenerReport,
    MethodFigures,
    ServiceFigures,
    VoterDigest,
)
from trex_paxos.runtime.http.monitor import Monitor

PLACES = ["serving", "frozen", "dropped", "refused", "none", "none", "serving", "serving"]
FIGURES = ServiceFigures(2, 900, 7, 0, (MethodFigures("zähle", True, 5, 1, 2_500, 1_000),))


async def lines_of(figures):
    monitor, status = Monitor(), replace(STATUS, machine='service:a,"b"\n')
    vitals = replace(VOTER_2, status=status, service=figures, read_replicas=3)
    monitor.vitals = decode_vitals(encode_vitals(vitals))
    lines = (await monitor.metrics(None)).body.decode().splitlines()
    return {line for line in lines if line.startswith("trex_service")}


def test_each_bucket_keeps_its_state():
    assert unpack_buckets(pack_buckets(PLACES, [3, 5])) == [
        *("serving", "leaving", "elsewhere", "arriving"),
        *("elsewhere", "arriving", "serving", "serving"),
    ]


async def test_the_metrics_of_a_service():
    assert await lines_of(FIGURES) == {
        r'trex_service_level{service="a,\"b\"\n"} 2.0',
        "trex_service_state_bytes 900.0",
        'trex_service_calls_total{method="zähle"} 5.0',
        'trex_service_errors_total{method="zähle"} 1.0',
        'trex_service_call_seconds_total{method="zähle"} 0.0025',
        'trex_service_longest_call_seconds{method="zähle"} 0.001',
        "trex_service_read_replicas 3.0",
    }
    assert await lines_of(None) == set()


async def test_a_group_counts_its_buckets_and_an_unmeasured_state_has_no_size():
    lines = await lines_of(ServiceFigures(1, buckets=pack_buckets(PLACES, [])))
    counts = {"serving": 3, "leaving": 1, "arriving": 0, "elsewhere": 4}
    assert {f'trex_service_buckets{{state="{it}"}} {n}.0' for it, n in counts.items()} < lines
    assert not any("state_bytes" in line for line in lines)


def test_only_listeners_with_the_class_are_read_replicas():
    roster, plain = Roster(), ListenerReport("a", 1, 7, 7, 7, 0, True, 0, 0, 0, 0, 9, "1.0")
    for name, level in (("a", 0), ("b", 1), ("c", 1), ("d", 2)):
        roster.heard(replace(plain, name=name, service_level_known=level), 0)
    assert roster.read_replicas == 3
    roster.heard(replace(plain, name="d", leaving=True), 0)
    assert roster.read_replicas == 2


def test_a_version_without_the_field_reads_the_rest():
    fields = msgspec.structs.fields(VoterDigest)
    before = [(it.name, it.type) for it in fields[: [it.name for it in fields].index("service")]]
    older = msgspec.defstruct("Older", before, array_like=True)
    digest = VoterDigest("leader", NO_BALLOT, *[0] * 6, "1.0", snapshot_error="e", service=FIGURES)
    read = msgspec.msgpack.decode(msgspec.msgpack.encode(digest), type=older)
    assert read.snapshot_error == "e"
    again = msgspec.msgpack.decode(msgspec.msgpack.encode(read), type=VoterDigest)
    assert again == replace(digest, service=None)
