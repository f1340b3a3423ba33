"""Mutants by which the tools would call a ring healthy that is not."""

from tests.mutants.tree import one

FILE = "trex_core/monitoring/members.py"
TEST = "core/monitoring/test_member_troubles.py::test_"

MUTANTS = (
    one(
        "emptied-ring-is-forgotten",
        "T6: the loss of the last member is reported",
        FILE,
        "self._outages[ring] = name, at_ms",
        "pass",
        TEST + "the_loss_of_the_last_member_is_reported_for_a_day",
    ),
    one(
        "bad-release-is-not-reported",
        "T7: members that do not come up are reported",
        FILE,
        "    _OVERDUE: Trouble.NEVER_UP,\n",
        "",
        TEST + "members_are_known_not_to_serve",
    ),
    one(
        "restart-hides-a-bad-release",
        "T8: starts add up, however often the holder restarts",
        FILE,
        "self._starts[name] = spent_ms, at_ms",
        "self._starts[name] = 0, at_ms",
        TEST + "the_starts_of_a_member_add_up_however_often_its_holder_restarts",
    ),
    one(
        "only-standbys-are-idle",
        "T1: a ring without its primary is a trouble",
        FILE,
        '(*_FAULTS, "standby")',
        "_FAULTS",
        TEST + "members_are_known_not_to_serve",
    ),
)
