"""The cache of the guide's program."""

from __future__ import annotations

import importlib.util

import anyio
import pytest

from tests.e2e.docs.test_follow_the_ring import APP, USERS
from tests.helpers.waiting import until


class Machine:
    """The program as the member "here", beside the member "there"."""

    def __init__(self, cluster):
        self.client = cluster.client()
        self.client.join("here")
        self.client.join("there")
        self.listener = cluster.listener()
        until(lambda: len(self.listener.state.members) == 2)
        spec = importlib.util.spec_from_file_location("follow_ring", APP)
        self.program = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(self.program)

    def user_of(self, member):
        return next(user for user in USERS if self.listener.pick(user).id == member)

    def change(self, member, *states):
        for state in states:
            self.client.update(member, state=state)
            until(lambda state=state: self.listener.state.members[member].state == state)

    def get(self, user, *, stored, meanwhile=lambda: None):
        async def load_profile(_user):
            await anyio.to_thread.run_sync(meanwhile)
            return stored

        self.program.load_profile = load_profile
        return anyio.run(self.program.cached_profile, self.listener, user)


@pytest.fixture
def machine(trex_cluster, monkeypatch):
    monkeypatch.setenv("APP_NAME", "here")
    monkeypatch.setenv("APP_ADDRESS", "127.0.0.1:1")
    return Machine(trex_cluster)


def test_only_its_own_absence_ends_a_machines_values(machine):
    user = machine.user_of("here")
    machine.get(user, stored="old")
    machine.change("there", "down", "up")
    assert machine.get(user, stored="new") == "old"
    machine.change("here", "down", "up")
    assert machine.get(user, stored="new") == "new"


def test_a_load_that_spans_an_absence_is_not_cached(machine):
    user = machine.user_of("here")
    machine.get(user, stored="old", meanwhile=lambda: machine.change("here", "down", "up"))
    assert machine.get(user, stored="new") == "new"


def test_a_machine_that_stands_in_again_begins_empty(machine):
    user = machine.user_of("there")
    machine.change("there", "down")
    machine.get(user, stored="old")
    assert machine.get(user, stored="new") == "old"
    machine.change("there", "up", "down")
    assert machine.get(user, stored="new") == "new"
