"""Files of keys leave groups of partitions to their workers."""

# ruff: noqa: F811 - fixtures are imported
import json

import pytest

from tests.cli.clusters import fake, portal  # noqa: F401
from tests.cli.keyfiles.keys import (
    config,
    file,  # noqa: F401
    put,
    stored,
)
from tests.core.metadata.partitions.records import assigned, below, group, working
from trex_paxos.core.metadata.partitions.layout import Mark, Troubles

DEFINED = group("g", names="a") | below("g", {"drained/x": Mark(1)})
LIVE = working("g", "w", "a") | below("g", {"changed": Mark(1), "troubles/w": Troubles()})
OWNERS = "partitions/g/owners/"
USERS = {"partitions/db/group": "a", "partitions/db/owners/1": "ann", "partitions/g/readme": "hi"}


def test_an_export_has_the_definition_of_a_group_but_not_its_live_keys(fake):
    put(fake, **DEFINED, **LIVE, **USERS)
    assert json.loads(config("export", "--format", "json").out) == DEFINED | USERS


@pytest.mark.parametrize(
    ("prefix", "kept"), [("", "a"), ("partitions/", "partitions/a"), (OWNERS, OWNERS + "a")]
)
def test_prune_leaves_a_group_whole(fake, file, prefix, kept):
    before = DEFINED | LIVE | {OWNERS + "b": "{}"}
    put(fake, **before, **USERS)
    wanted = {kept: before.get(kept, "1")}
    narrowed = ("--prefix", prefix) if prefix else ("--force",)
    ran = config("apply", file(json.dumps(wanted), "k.json"), "--prune", *narrowed)
    assert ran.code == 0, ran.err
    others = {key: value for key, value in USERS.items() if not key.startswith(prefix)}
    assert stored(fake) == before | wanted | others


@pytest.mark.parametrize(("before", "more"), [({}, DEFINED), (DEFINED, {})])
def test_live_keys_in_a_file_are_refused(fake, file, before, more):
    put(fake, **before)
    ran = config("apply", file(json.dumps(more | LIVE), "k.json"))
    assert ran.code != 0 and "only the workers of a group" in ran.err and stored(fake) == before
    assert config("apply", file(json.dumps(DEFINED | USERS), "k.json")).code == 0
    assert stored(fake) == DEFINED | USERS


def test_a_group_whose_workers_run_is_neither_changed_nor_deleted(fake, file):
    put(fake, **DEFINED, **LIVE)
    more = file(json.dumps(group("g", names="ab")), "k.json")
    for ran in (config("apply", more), config("delete", "--prefix", "partitions/g/")):
        assert ran.code != 0 and "Stop the workers first" in ran.err
    assert stored(fake) == DEFINED | LIVE


def test_a_stopped_group_is_removed_as_the_doctor_says(fake):
    put(fake, **DEFINED, **assigned("g", "w", "a"), **group("g2", 1))
    assert config("delete", "--prefix", "partitions/g/").code == 0
    assert stored(fake) == group("g2", 1)
