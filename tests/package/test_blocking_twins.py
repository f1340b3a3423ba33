"""Each blocking class offers the names and the arguments of its asynchronous twin."""

from __future__ import annotations

import inspect
import pkgutil
import re

import pytest

import trex_paxos
from tests.helpers.product import sources

TWINS = {
    "engine:BlockingEngineVoter": "engine:EngineVoter",
    "listeners.blocking:BlockingListener": "listeners:Listener",
    "listeners:BlockingReplica": "listeners:ReadReplica",
    "node.blocking:BlockingGateway": "node.gateway:Gateway",
    "node.blocking:BlockingNode": "node.node:Node",
    "testing.blocking:BlockingCluster": "testing.cluster:InProcessCluster",
    "voters.blocking:BlockingVoter": "voters.server.voter:Voter",
    "client.blocking:BlockingBarrier": "client.recipes:Barrier",
    "client.blocking:BlockingClient": "client.api:Client",
    "client.blocking:BlockingCounter": "client.recipes:Counter",
    "client.blocking_driver:BlockingDriver": "client.driver.driver:Driver",
    "partitions.client.blocking:BlockingPartitions": ("partitions.client.groups:Partitions"),
    "partitions.client.partition:BlockingPartition": ("partitions.client.partition:Partition"),
    "client.plans.api:BlockingPlans": "client.plans.api:Plans",
    "client.registration:BlockingRegistration": "client.registration:Registration",
    "client.rings:BlockingRings": "client.rings:Rings",
    "client.watch.watches:BlockingWatch": "client.watch.watches:PrefixWatch",
}
INTERNAL = "only TRex itself uses it"
ASYNCHRONOUS = "it gives or takes an object that belongs to an event loop"
CLOSE = "it is called close"
NO_LOOP = "it keeps the caller's event loop running, and a thread has none"
LEFT_OUT = {
    "BlockingListener": {
        INTERNAL: "running",
        ASYNCHRONOUS: "serve_sql(task_status)",
        NO_LOOP: "prepare_ring",
    },
    "BlockingReplica": {
        INTERNAL: "running apply_within",
        ASYNCHRONOUS: "serve_sql(task_status)",
        NO_LOOP: "prepare_ring",
    },
    "BlockingGateway": {ASYNCHRONOUS: "listener"},
    "BlockingNode": {ASYNCHRONOUS: "client listener"},
    "BlockingCluster": {"the test has given that class itself": "service_class"},
    "BlockingVoter": {
        INTERNAL: "access bind count identity inject install start status(request_id) turn until",
        CLOSE: "aclose",
        "the voter's loop changes it, and status() gives the figures": "counters replica state",
        "the program has given it to the voter": "cluster config service_class",
        "the client from connect() does that": "hand_over",
    },
    "BlockingClient": {
        ASYNCHRONOUS: "driver",
        INTERNAL: "registered(_on_event) registered(_start)",
    },
    "BlockingDriver": {
        INTERNAL: "behind change_seats lose opened",
        "`driver.client` has this plain value": (
            "cluster connections deadline_s eras round_trip_s uncertain"
        ),
        "a known gap: only BlockingClient watches the connection": "state states",
    },
    "BlockingPartition": {"the function runs in a thread already": "run_in_thread"},
    "BlockingWatch": {CLOSE: "aclose"},
}
"""By blocking class: for each reason, the names that only the asynchronous twin has."""


def public_names(cls):
    """The methods and properties of ``cls``, and the attributes that its constructors set."""
    names = set(dir(cls))
    for base in cls.__mro__:
        if base.__module__.startswith("trex_paxos") and "__init__" in vars(base):
            names.update(re.findall(r"self\.(\w+)(?::.*)? = ", inspect.getsource(base.__init__)))
    return {name for name in names if not name.startswith("_")}


def lacking(blocking, twin):
    """What only ``twin`` has: names, and arguments as ``method(argument)``."""
    found = public_names(twin) - public_names(blocking)
    for name in public_names(twin) & public_names(blocking):
        own, wanted = getattr(blocking, name, None), getattr(twin, name, None)
        if inspect.isfunction(own) and inspect.isfunction(wanted):
            has = inspect.signature(own).parameters
            needs = inspect.signature(wanted).parameters
            found.update(f"{name}({each})" for each in needs if each not in has)
    return found


@pytest.mark.parametrize("name", TWINS)
def test_a_blocking_class_has_all_that_its_twin_has(name):
    blocking, twin = (pkgutil.resolve_name(f"trex_paxos.{each}") for each in (name, TWINS[name]))
    excused = " ".join(LEFT_OUT.get(blocking.__name__, {}).values()).split()
    assert sorted(lacking(blocking, twin)) == sorted(excused)


def test_every_blocking_class_is_compared():
    found = set()
    for file in sources():
        found.update(re.findall(r"^class (Blocking\w+)", file.read_text(), re.MULTILINE))
    assert found == {name.partition(":")[2] for name in TWINS}


def test_every_entry_point_has_a_blocking_form():
    names = {each for each in trex_paxos.__all__ if each.startswith(("open_", "connect"))}
    assert {each.removesuffix("_blocking") + "_blocking" for each in names} <= names
