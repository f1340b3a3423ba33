"""The test helpers take classes whose state is kept as objects."""

import pytest

from examples.logins import Logins
from tests.add_ons.service.local import Local
from tests.add_ons.service.objects.libraries import Everything
from trex_paxos.testing import check_deterministic


def test_the_guide_s_port_keeps_its_sessions_and_frees_those_that_have_ended():
    live = Local(Logins, level=7)
    live("log_in", "ann", "first")
    back = live.restored()
    assert back("user_of", "first", 3599) == "ann" and back("user_of", "first", 3600) is None
    back("log_in", "ann", "second")
    assert back("user_of", "first", 1) is None
    back("sweep")
    assert list(back.machine.instance.by_token) == ["second"]
    assert not live.machine.notices.texts and not back.machine.notices.texts


@pytest.mark.parametrize(
    ("cls", "calls"),
    [
        (Logins, [("log_in", "ann", "a"), ("log_in", "ann", "b"), ("user_of", "b", 0), "sweep"]),
        (Everything, [("add", "b", "a", 1), "shown", ("add", "c", "b", 2), "shown"]),
    ],
)
def test_a_right_class_passes_the_check_of_determinism(cls, calls):
    check_deterministic(cls, calls, deadline_s=200)
