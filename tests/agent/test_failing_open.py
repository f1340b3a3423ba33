"""An unlisting that makes a ring fail open says so, and goes ahead."""

import pytest

from tests.dashboard.services import services
from tests.dashboard.staging import after
from tests.helpers.command import Ran
from tests.helpers.member_conditions import marked
from trex_paxos.agent.failing_open import rings_opened
from trex_paxos.core.metadata.state import EMPTY


def ring(failing=(), stopped=()):
    down = {"failing": failing, "stopped": stopped}
    changes = (marked(f"search/{n}", down=why) for why in down for n in down[why])
    return after(services(1, members=7), *changes)


@pytest.mark.parametrize(
    ("failing", "stopped_meanwhile", "opened"),
    [
        ((4, 5, 6, 7), (1,), ["search"]),
        ((4, 5, 6, 7), (), ["search"]),
        ((4, 5, 6, 7), (1, 2), ["search"]),
        ((5, 6, 7), (1,), []),
        ((5, 6, 7), (1, 2, 3), ["search"]),
        ((3, 4, 5, 6, 7), (1,), []),
    ],
    ids=["alone", "late copy", "two at once", "enough left", "with others", "open before"],
)
def test_only_a_ring_that_begins_to_fail_open_is_named(failing, stopped_meanwhile, opened):
    assert rings_opened(ring(failing), ring(failing, stopped_meanwhile), {"search/1"}) == opened


def test_without_a_copy_no_ring_is_named():
    state = ring(failing=(4, 5, 6, 7))
    assert (
        rings_opened(EMPTY, state, {"search/1"}) == rings_opened(state, EMPTY, {"search/1"}) == []
    )


@pytest.mark.full
def test_unlist_and_drain_warn_and_only_the_drain_can_be_refused(machine):
    for name in "abcd":
        machine.member(name, grace="2m", check_command=f"test ! -e {machine.folder}/sick-{name}")
    machine.start()
    machine.wait(a="up", b="up", c="up", d="up")
    for name in "ab":
        (machine.folder / f"sick-{name}").touch()
    machine.wait(a="failing", b="failing")
    machine.until(lambda: machine.status()["ring"]["slot"])
    refused = Ran("members", "drain", "c", "--fail-on-warning")
    assert refused.code == 1 and "make the default ring fail open" in refused.err
    assert "made the default ring fail open" in machine.do("unlist", "c", "--fail-on-warning").err
    assert machine.row("c")["state"] == "stopped"
    assert machine.do("unlist", "c").err == ""
