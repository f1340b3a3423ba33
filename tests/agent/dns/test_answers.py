"""The names and the rules of DNS, without sockets."""

from collections import Counter

import pytest
from dns.flags import AA, RA, TC

from tests.agent.dns.asking import World, outcome, parsed, query
from trex_paxos.core.metadata.commands import ConfigDelete, MemberLeave, MemberUpdate

ONE, TWO, THREE = "127.1.0.1", "127.1.0.2", "127.1.0.3"
PARENTS = ["trex.internal.", "service", "near", "pick", "addr", "_tcp", "_blue.service"]
PARENTS += ["_tcp.near", "2.web.service"]
IDLE = ["idle.service", "_idle._tcp", "idle.pick", "key.idle.pick", "default.near"]
UNKNOWN = ["web", "no.service", "no.pick", "key.no.pick", "_no._tcp", "web._tcp", "_web._"]
UNKNOWN += ["gone.web.service", "v1.web.service", "lue.web.service", "x.blue.web.service"]
UNKNOWN += ["_web._udp", "x._web._tcp", "_web._v1.2.service", "blue.idle.service", "web.node"]
UNKNOWN += [r"v1\.2.web.service", "blue,v1.2.web.service", "7f01.addr", "x.7f010001.addr"]


@pytest.fixture
def world():
    made = World(zone="a", ttl=2)
    made.join(f"{ONE}:81", " Blue , v1.2,,", zone="a")
    made.join(f"{TWO}:82", "blue,green", zone="b", weight=3)
    made.join(f"{THREE}:83", "gone", down="failing", zone="a")
    return made


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        ("web.service _web._tcp.service _web._tcp BLUE.web.service _web._blue", [ONE, TWO]),
        ("green.web.service _web._green.service green.web.near 7F010002.addr", [TWO]),
        ("v1.2.web.service web.near _web._tcp.near blue.web.near", [ONE]),
    ],
)
def test_each_form_of_name(world, names, expected):
    for name in names.split():
        assert world.get(name) == expected, name


@pytest.mark.parametrize("kind", ["A", "SRV", "TXT"])
def test_a_denial_is_authoritative_and_spares_parents(world, kind):
    for name in PARENTS + IDLE + UNKNOWN:
        answer = world.ask(name, kind)
        assert outcome(answer) == ("NXDOMAIN" if name in UNKNOWN else "NODATA"), name
        assert answer.flags & (AA | RA) == AA
        (soa,) = answer.authority
        assert (str(soa.name), soa.ttl, soa[0].minimum) == ("trex.internal.", 2, 2)


def test_other_types_have_no_data(world):
    for kind in ("AAAA", "TXT", "NS", "SOA", "HTTPS", "ANY", "CNAME"):
        assert {world.get(each, kind) for each in ("web.service", "web.pick", "k.web.pick")} == {
            "NODATA"
        }
    assert world.ask("trex.internal.", "SOA").answer[0][0].minimum == 2


def test_a_stored_state_denies_nothing(world):
    world.confirmed = False
    assert world.get("web.service") == [ONE, TWO]
    assert world.get("key.web.pick") in ([ONE], [TWO])
    assert world.get("7f010001.addr") == [ONE]
    assert {world.get(each, "AAAA") for each in [*PARENTS, "web.service", "web.pick"]} == {"NODATA"}
    assert {world.get(each) for each in IDLE + UNKNOWN} == {"SERVFAIL"}


def test_case_is_echoed(world):
    for name in ("wEb.SERVICE.tRex.internal.", "Web.service.trex.Internal."):
        answer = world.ask(name)
        assert {str(each.name) for each in answer.question + answer.answer} == {name}


def test_srv_has_ports_weights_and_addresses_without_duplicates(world):
    for address in (f"{TWO}:82", f"{TWO}:84", THREE, "Db.Example:5", "db.example.:5"):
        world.join(address)
    world.join("[::1]:86", weight=128)
    answer = world.ask("web.service", "SRV")
    assert outcome(answer) == [
        "1 256 5 db.example.",
        "1 256 81 7f010001.addr.trex.internal.",
        "1 256 84 7f010002.addr.trex.internal.",
        f"1 32768 86 {1:032x}.addr.trex.internal.",
        "1 768 82 7f010002.addr.trex.internal.",
    ]
    assert sorted(str(each[0]) for each in answer.additional) == [ONE, TWO, "::1"]
    for each in answer.additional:
        assert world.ask(str(each.name), each.rdtype).answer == [each]
    assert world.get("web.service") == [ONE, TWO, THREE]


def test_only_host_names_alone_give_an_alias():
    world = World()
    for address in ("a.example:80", "b.example", None):
        world.join(address)
    for name, kind in (("web.service", "A"), ("web.service", "AAAA"), ("web.pick", "A")):
        assert {tuple(world.get(name, kind)) for _ in range(20)} == {
            ("a.example.",),
            ("b.example.",),
        }
    world.join("[::1]:80")
    assert world.get("web.service") == world.get("web.pick") == "NODATA"


def test_a_name_for_srv_is_no_alias():
    """A resolver such as unbound asks for A first, and would look for SRV at the host."""
    world = World()
    world.join("a.example:80", "blue")
    for name in ("_web._tcp", "_web._tcp.service", "_web._blue.service", "_web._tcp.near"):
        assert world.get(name) == world.get(name, "AAAA") == "NODATA"
        assert world.get(name, "SRV") == ["1 256 80 a.example."]
    assert world.get("_key.web.pick") == ["a.example."]


def test_a_key_is_lowered_and_is_never_a_tag(world):
    for key in ("green", "_tcp", *(f"User.{number}" for number in range(30))):
        host, port = world.view().pick(key.lower(), "web").address.split(":")
        assert world.get(f"{key}.web.pick") == [host]
        (srv,) = world.ask(f"{key}.web.pick", "SRV").answer[0]
        assert (srv.port, srv.weight) == (int(port), {ONE: 256, TWO: 768}[host])


def test_a_random_pick_goes_by_weight_among_those_with_the_type(world):
    world.join("::1", weight=100)
    picks = Counter(tuple(world.get("web.pick")) for _ in range(200))
    assert set(picks) == {(ONE,), (TWO,)} and 130 < picks[TWO,] < 170
    assert world.get("web.pick", "AAAA") == ["::1"]
    assert {world.ask("web.pick", "SRV").answer[0][0].port for _ in range(30)} == {81, 82}


def test_a_ring_fails_open_but_near_leaves_a_lost_zone():
    world = World(zone="a")
    world.join(ONE, zone="b")
    world.join(TWO, "blue", down="silent", zone="a")
    world.join("127.1.0.4", down="stopped", zone="a")
    assert (world.get("web.near"), world.get("blue.web.service")) == ([ONE], "NXDOMAIN")
    world.join(THREE, down="failing", zone="a")
    assert (world.get("web.near"), world.get("blue.web.service")) == ([ONE, TWO, THREE], [TWO])


def test_each_change_shows_at_once():
    world = World()
    assert world.get("web.near") == "NODATA"
    name = world.join(ONE, "a")
    assert world.get("web.near") == world.get("a.web.service") == world.get("k.web.pick") == [ONE]
    world.apply(MemberUpdate(name, address=TWO, attributes={"tags": "b"}))
    assert world.get("web.near") == world.get("b.web.service") == world.get("k.web.pick") == [TWO]
    assert world.get("a.web.service") == "NXDOMAIN"
    world.apply(MemberLeave(name))
    assert world.get("web.near") == "NODATA"
    world.apply(ConfigDelete("ring/web/tokens_per_weight"))
    world.apply(ConfigDelete("ring/web/prefix"))
    assert world.get("web.near") == "NXDOMAIN"


def test_only_the_exact_name_wins_a_label():
    world = World()
    for ring, address, expected in (
        ("A.b", ONE, [ONE]),
        ("a.b", TWO, "NXDOMAIN"),
        ("a-b", THREE, [THREE]),
    ):
        world.create(ring)
        world.join(address, ring=ring)
        assert world.get("a-b.service") == world.get("key.a-b.pick") == expected
    world.create("Default")
    world.join(ONE, ring="none")
    assert world.get("default.service") == world.get("key.default.pick") == [ONE]


def test_the_longest_domain_counts():
    world = World(domains=("consul", "DC1.eu.consul."))
    world.join(f"{ONE}:80")
    for domain in ("consul.", "dc1.eu.consul."):
        assert world.get(f"web.service.{domain}", "SRV") == [f"1 256 80 7f010001.addr.{domain}"]
    assert (world.get("eu.consul."), world.get("us.consul.")) == ("NODATA", "NXDOMAIN")


def test_what_is_refused(world):
    assert {world.get(each) for each in (".", "internal.", "xtrex.internal.")} == {"REFUSED"}
    assert {world.get("trex.internal.", each) for each in ("AXFR", "IXFR")} == {"REFUSED"}
    assert world.get("web.service", rdclass="CH") == "REFUSED"
    transfer = query("trex.internal.", "IXFR")
    transfer.authority = world.ask("trex.internal.", "SOA").answer
    assert outcome(parsed(world.send(transfer.to_wire()))) == "REFUSED"
    assert (
        outcome(parsed(world.send(query("web.service").to_wire(), is_allowed=False))) == "REFUSED"
    )


@pytest.mark.parametrize(("asked", "size"), [(None, 512), (100, 512), (1232, 1232)])
def test_addresses_are_cut_at_random_and_srv_to_the_same_members(asked, size):
    world = World().fill(90)
    for kind, record_bytes in (("A", 16), ("SRV", 47)):
        raw = [world.send(query("web.service", kind, payload=asked).to_wire()) for _ in range(2)]
        first, second = map(parsed, raw)
        assert size - record_bytes < len(raw[0]) <= size
        assert first.answer != second.answer
        assert bool(first.flags & TC) == (outcome(first) == outcome(second)) == (kind == "SRV")
    assert world.answers.cut == 4
    assert World("agent-2").fill(90).get("web.service", "SRV", payload=asked) != outcome(first)


def test_additional_addresses_fill_a_large_answer():
    world = World().fill(360)  # so that some targets are beyond the reach of a pointer
    answer = parsed(world.send(query("web.service", "SRV").to_wire(), is_tcp=True))
    assert len(answer.answer) == 360
    assert [each.name for each in answer.additional] == [each[0].target for each in answer.answer]
    answer = world.ask("web.service", "SRV", payload=17_100)
    assert (len(answer.answer), len(answer.additional), answer.flags & TC) == (360, 7, 0)


def test_the_longest_names_fit_the_smallest_answer():
    domain = ".".join(["d" * 49] * 4)
    world = World(domains=(domain,))
    world.join(f"{'h' * 53}.{domain}:80")
    for ring, expected in (("web", TC), ("any", 0)):
        raw = world.send(query(f"{'k' * 44}.{ring}.pick.{domain}.").to_wire())
        assert len(raw) <= 512 and parsed(raw).flags & TC == expected
