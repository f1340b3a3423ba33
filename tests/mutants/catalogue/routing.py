# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of `pick`, and of the names of a ring's changes."""

from tests.mutants.tree import one

SERVING = "trex_core/metadata/members/serving.py"
ROUTING = "trex_core/metadata/members/routing.py"
KINDS = "trex_core/metadata/members/change_kinds.py"
CORE = "core/metadata/members/test_routing.py::test_"
EVERY = CORE + "every_ring_of_three"
NAMES = CORE + "each_change_has_its_name"
STAMPS = "trex_core/metadata/members/stamps.py"
BREAK = "core/metadata/members/test_stamps.py::test_every_short_history"

_EDITS = (
    ("half", "SV2: a half is not enough", SERVING, ">= 2 * up", ">= up", EVERY),
    ("two-thirds", "SV2: two thirds are enough", SERVING, ">= 2 * up", "> 2 * up", EVERY),
    ("set-down", "SV3: a member that was set down never serves", SERVING, " and not marks.set_state", "", EVERY),
    ("stopped", "SV3: a stopped member never serves", SERVING, '("silent", "failing")', '("silent", "failing", "stopped")', EVERY),
    ("far-stand-in", "PK1: the nearest member stands in", ROUTING, "answer = owner", "pass", EVERY),
    ("suspect-retry", "PK2: a retry prefers members that are up", ROUTING, "(self._up, self._suspect)", "(self._suspect, self._up)", EVERY),
    ("sure-suspect", "PK3: a suspect member does not surely serve", ROUTING, 'member.state == "up"', "True", EVERY),
    ("cancel-out", "CK1: a leave and a return never cancel out", KINDS, "old.joined_slot != new.joined_slot", "False", NAMES),
    ("unsaid-suspect", "CK3: a new suspect is a change", KINDS, ", is_suspect(member)", "", NAMES),
    ("stamp-forgets", "CS1: a stamp is not older than the memory", STAMPS, "max(past.first_slot, ", "max(", BREAK),
    ("stamp-stand-in", "CS2: a stand-in depends on the others", STAMPS, "pick.stands_in or ", "", BREAK),
    ("stamp-suspect", "CS2: a suspect member depends on the others", STAMPS, " or not pick.surely_serves", "", BREAK),
    ("stamp-absence", "CS3: an absence ends a member's stamps", STAMPS, "past.changed.get(member, 0)", "0", BREAK),
    ("stamp-visitor", "CS4: a member that came and left ends the stamps of its keys", STAMPS, ", self._last_removal(key, member)", "", BREAK),
)  # fmt: skip

MUTANTS = tuple(one(f"routing-{name}", *rest) for name, *rest in _EDITS)
