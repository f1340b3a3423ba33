"""A dump shows objects without their class, and a load tries what it has made."""

import datetime as dt
import json
import shutil
import subprocess
from collections import Counter, deque
from dataclasses import dataclass
from decimal import Decimal

import pytest

from tests.add_ons.service.dumping import dumped, faults, started
from tests.add_ons.service.groups import BUCKET, KEY
from tests.add_ons.service.local import Local
from tests.add_ons.service.objects.holding import holding
from tests.add_ons.service.objects.test_buckets import Halls, group
from tests.add_ons.service.objects.test_graphs import VALUES, Node
from trex_paxos.service import bucket_of, command

pytestmark = pytest.mark.compatibility


def strictly(text):
    return json.loads(text, parse_constant=lambda name: pytest.fail(f"{name} is no JSON"))


def shown(value):
    return strictly(dumped(holding(value), attribute="held"))


def chain(depth):
    value = "end"
    for _ in range(depth):
        value = {(1, 2): Node(value)}
    return value


def test_what_json_has_is_plain_and_the_rest_names_its_class():
    value = {"$a": [1, None], "n": Node(Decimal("1.10")), "c": Counter("aa"), "d": deque([1], 2)}
    assert shown(value) == {
        "$$a": [1, None],
        "n": {"$class": "Node", "name": "1.10", "links": []},
        "c": {"$class": "Counter", "$items": {"a": 2}},
        "d": {"$class": "deque", "$maxlen": 2, "$items": [1]},
    }


def test_a_service_without_attributes_has_an_empty_state():
    live = holding(None)
    del live.machine.instance.held
    assert strictly(dumped(live))["state"] == {}


def test_an_object_in_a_cycle_is_shown_once():
    node = Node("a")
    node.links.append(node)
    first, again = shown([node, node])
    assert first["links"] == [again] == [{"$ref": first["$id"]}]


def test_an_attribute_alone_has_all_that_it_refers_to():
    live = holding(Node("a"))
    live.machine.instance.first = live.machine.instance.held
    whole = strictly(dumped(live))
    assert whole["form"] == "objects" and list(whole["state"]) == ["first", "held"]
    assert strictly(dumped(live, attribute="held"))["name"] == "a"


@pytest.mark.parametrize("value", [{}, [], {"$items": [1]}, {(1,): 2}, {1}, Node(), "a", None])
def test_an_attribute_of_any_kind_is_the_same_json_as_within_a_list(value):
    assert [shown(value)] == shown([value])


def test_a_graph_of_any_depth_is_shown_whole():
    depth = 600  # Python's reader of JSON would give up, at three levels for each
    text = dumped(holding(chain(depth)))
    assert text.count('"Node"') == depth and '"end"' in text
    assert strictly(text)["state"]["held"]["$deeper"]


@pytest.mark.skipif(not shutil.which("jq"), reason="jq is not on the PATH")
def test_jq_reads_it():
    text = dumped(holding([VALUES, float("nan"), float("inf"), chain(100)]))
    ran = subprocess.run(["jq", "-r", ".form"], input=text, capture_output=True, text=True)
    assert (ran.stdout, ran.stderr) == ("objects\n", "") and strictly(text)


def test_the_buckets_of_one_dump_may_have_both_forms_and_load_refuses_it():
    live = group(Halls, "a")
    live("sell", KEY, 2)
    live("sell", "bob", 1)
    text = dumped(live)
    seats, databases = (strictly(text)["state"][name]["$buckets"] for name in ("seats", "db"))
    first, again = seats[str(BUCKET)][KEY]
    assert (first["row"], again) == (0, {"$ref": first["$id"]})
    assert seats[str(bucket_of("bob"))] == {"bob": [{"row": 0, "since": None}]}
    assert databases[str(BUCKET)].keys() == databases[str(bucket_of("bob"))].keys() == {"$base64"}
    (fault,) = faults(text, Halls)
    assert "only for reading" in fault and "add a command" in fault


@dataclass
class Visit:
    day: dt.date


class Visits:
    visits: list[Visit]

    def __init__(self):
        self.visits = []

    @command
    def visit(self) -> None:
        self.visits.append(Visit(dt.date(2030, 1, 2)))


def test_the_result_of_a_load_is_tried(monkeypatch):
    live = Local(Visits, level=6)
    live("visit")
    text = dumped(live)
    assert started(text, Visits).machine.instance.visits == live.machine.instance.visits
    monkeypatch.setattr("trex_paxos.service.snapshots.typed.joined", lambda _: [])
    monkeypatch.setattr("trex_paxos.service.snapshots.state._templates", {})  # they are unpatched
    (fault,) = faults(text, Visits)
    assert fault.startswith("Visits.visits has 1 items, and would have 0")
