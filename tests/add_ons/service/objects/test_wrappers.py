"""A partial with ``update_wrapper``, as the library schedule makes one for each job."""

import functools

import pytest

from tests.add_ons.service.local import Local
from trex_paxos.service import command

pytestmark = pytest.mark.compatibility


def remind(number: int): ...


class Jobs:
    state_form = "objects"

    def __init__(self):
        self.jobs = []

    @command
    def add(self, number: int) -> None:
        self.jobs.append(functools.update_wrapper(functools.partial(remind, number), remind))


def test_a_replica_that_has_restarted_stays_equal_to_one_that_has_not():
    live = Local(Jobs, level=8)
    live("add", 1)
    restarted = live.restored()
    for each in (live, restarted):
        each("add", 2)
    assert restarted.snapshot() == live.snapshot()
