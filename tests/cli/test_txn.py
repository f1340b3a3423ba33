"""``trex txn``: the format of its file, and its output."""

import json

import pytest

from tests.helpers.command import Ran
from trex_paxos.client.txnfile import FileError, read_txn
from trex_paxos.core.metadata.commands import GRANTED
from trex_paxos.voters import do, when


def test_the_same_in_json_and_toml():
    asked = {
        "compare": [
            {"config": "a", "exists": False},
            {"member": "n1", "zone": "x", "lease": 0},
            {"configs": "app/", "slot_max": 12},
            {"lease": 7},
        ],
        "then": [
            {"grant": {"ttl_ms": 1000}},
            {"join": {"member": "n2", "attributes": {"b": "1"}, "lease": "granted"}},
            {"list": {}},
        ],
        "else": [{"get": {"key": "a"}}],
    }
    found = read_txn(json.dumps(asked))
    assert found.compare == [
        when.config("a", exists=False),
        when.member("n1", zone="x", lease=0),
        when.configs("app/", slot_max=12),
        when.lease(7),
    ]
    assert found.then == [
        ("grant", do.grant(1000)),
        ("join", do.join("n2", attributes={"b": "1"}, lease=GRANTED)),
        ("list", do.list()),
    ]
    assert found.otherwise == [("get", do.get("a"))]
    text = """
    compare = [{config = "a", exists = false}, {member = "n1", zone = "x", lease = 0},
               {configs = "app/", slot_max = 12}, {lease = 7}]
    else = [{get = {key = "a"}}]
    [[then]]
    grant.ttl_ms = 1000
    [[then]]
    join = {member = "n2", attributes = {b = "1"}, lease = "granted"}
    [[then]]
    list = {}
    """
    assert read_txn(text) == found


def test_bytes_are_given_in_base64():
    asked = read_txn("""
    compare = [{config = "a", value_base64 = "/w=="}, {config = "a", value_base64 = "YQ=="}]
    then = [{put = {key = "a", value_base64 = "/w==", lease = 7}}, {put = {key = "a", value = ""}}]
    """)
    assert asked.compare == [when.config("a", value=b"\xff"), when.config("a", value="a")]
    assert [put for _, put in asked.then] == [do.put("a", b"\xff", lease=7), do.put("a", "")]


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ('{"then": [{"put": {"key": "a", "vlaue": "1"}}]}', "then[0].put.vlaue: there is no such"),
        ('{"then": [{"get": {"key": "a"}}, {"put": {"key": "a"}}]}', "then[1].put.value: it is m"),
        ('{"else": [{"put": {"key": "a", "value": 1}}]}', "else[0].put.value: Expected `str "),
        (
            '{"then": [{"put": {"key": "a", "value_base64": "?"}}]}',
            "then[0].put.value_base64 is no",
        ),
        (
            '{"then": [{"put": {"key": "a", "value": "", "value_base64": ""}}]}',
            "then[0].put: give value or value_base64, not both",
        ),
        ('{"then": [{"write": {}}]}', "then[0].write: there is no such operation, only delete, "),
        ('{"then": [{"get": {"key": "a"}, "put": {}}]}', "then[0] must have one operation"),
        ('{"then": ["get"]}', "then[0]: Expected `object`"),
        ('{"compare": [{"config": "a", "is": 1}]}', "compare[0].is: there is no such field, only "),
        ('{"compare": [{"config": 7, "slot": 1}]}', "compare[0].config: Expected `str`"),
        ('{"compare": [{"config": "a"}]}', "compare[0] compares nothing"),
        ('{"compare": [{"config": "a", "slot": null}]}', "compare[0].slot: null would match"),
        ('{"compare": [{"config": "a", "value": null}]}', "compare[0].value: null would match"),
        ('{"compare": [{"configs": "a", "start": "b"}]}', "compare[0] compares nothing"),
        ('{"compare": [{"member": "a", "attributes": {}}]}', "compare[0] compares nothing"),
        ("a" + ".a" * 101 + "=1", "FILE is not valid TOML: it is nested too deeply"),
        ('{"compare": [{"key": "a"}]}', "compare[0] must have one of config, configs, member"),
        ('{"them": []}', "them: there is no such field, only compare, then, else"),
        ('{"then": [', "FILE is not valid JSON: "),
        (
            '{"compare": [{"config": "a", "slot": 1}], "compare": []}',
            "compare: it appears twice in the same object",
        ),
        ('{"then": /* none */ []}', "FILE is not valid JSON: "),
        ('{"then": ["http://a#b",]}', "FILE is not valid JSON: line 1: JSON is malformed"),
        ("# {\nthen =", "FILE is not valid TOML: "),
        pytest.param(
            "[a]\n" * 100_001, "FILE is not valid TOML: it has more than 100,000", id="tables"
        ),
        pytest.param(
            "a.a.a=1\n" * 50_001, "FILE is not valid TOML: it has more than 100,000", id="dots"
        ),
        ("then =", "FILE is not valid TOML: "),
        ("", "FILE contains no comparisons or operations"),
    ],
)
def test_a_mistake_is_named_with_its_place(text, why):
    with pytest.raises(FileError) as error:
        read_txn(text)
    assert str(error.value).startswith(why)


@pytest.fixture
def run(trex_cluster):  # noqa: ARG001 - `trex` finds it by TREX_CONFIG
    """Run ``trex txn`` on what is given, in a cluster of one real voter."""
    return lambda asked, *more: Ran("txn", "-", *more, stdin=json.dumps(asked).encode())


def test_all_or_nothing_and_what_became_of_each_part(run):
    two = {
        "compare": [{"config": "a", "exists": False}],
        "then": [{"put": {"key": key, "value": "1"}} for key in "ab"],
        "else": [{"get": {"key": "a"}}, {"list": {}}, {"member": {"member": "n"}}],
    }
    rows = run(two, "--json").rows
    slot = rows[0]["slot"]
    assert rows == [
        {"part": "compare", "operation": None, "slot": slot, "result": True},
        {"part": "then[0]", "operation": "put", "slot": slot, "result": {"slot": slot}},
        {"part": "then[1]", "operation": "put", "slot": slot, "result": {"slot": slot}},
    ]
    ran = run(two)
    assert ran.code == 1 and "did not hold" in ran.out and ran.err == ""
    assert f"key=a value=1 slot={slot}" in ran.out and f"key=b value=1 slot={slot}" in ran.out
    ran = run({"then": [{"put": {"key": "c", "value": "1"}}, {"delete": {"key": "d"}}]})
    assert (ran.code, ran.out) == (2, "") and "then[1]: no such key" in ran.err
    assert Ran("config", "get", "c").code == 1, "none of it was done"
    ran = run({"then": [{"put": {"key": "c", "vlaue": "1"}}]})
    assert (
        "then[0].put.vlaue: there is no such field, only key, value, value_base64, lease" in ran.err
    )
    assert ran.code == 2, "1 means that `else` was done"


def test_a_thousand_comparisons_and_operations(run):
    keys = [f"key-{number}" for number in range(1024)]
    asked = {
        "compare": [{"config": key, "exists": False} for key in keys],
        "then": [{"put": {"key": key, "value": "1"}} for key in keys],
    }
    rows = run(asked, "--json").rows
    assert len(rows) == 1025 and len({row["slot"] for row in rows}) == 1
    assert run(asked).code == 1
