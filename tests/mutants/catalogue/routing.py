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
PLACING = "trex_core/metadata/members/placing.py"
TOKENS = "trex_core/metadata/members/tokens.py"
TABLE = "trex_core/metadata/members/table.py"
VERSIONS = "listeners/following/ring_versions.py"
OWNERS = "core/metadata/members/test_placing.py::test_"
CHANGING = OWNERS + "owners_stay_those_of_a_ring_while_it_grows_and_shrinks"
LIGHT = OWNERS + "light_members_are_found_without_passing_all_tokens_of_a_heavy_one"
NO_BUILD = OWNERS + "replacing_growing_and_shrinking_build_no_new_index"
LARGE = "listeners/test_large_rings.py::test_"
HISTORY = LARGE + "lookups_are_those_of_a_new_ring_after_any_history"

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
    ("owners-one-zone", "owners are in different zones", PLACING, "zone is None or zone not in zones", "True", CHANGING),
    ("owners-zoneless", "a member without a zone is its own zone", PLACING, "zone is None or ", "", CHANGING),
    ("owners-give-up-late", "the index gives up on a zone where a ring does", PLACING, "or looked >= SPREAD", "or looked > SPREAD", OWNERS + "a_walk_gives_up_on_a_zone_at_the_same_token"),
    ("owners-jump-wrap", "a walk that jumps meets members clockwise", PLACING, "(token - start) % 2**64", "token", LIGHT),
    ("owners-no-jump", "a walk jumps to light members", PLACING, "self._rare(token, looked, chosen + fill) or ", "", LIGHT),
    ("owners-empty-zone", "a zone ends with its last member", TABLE, "gained[old.zone] -= 1", "pass", CHANGING),
    ("index-equal-tokens", "of equal tokens, the lower id is first", TOKENS, "names[place] < name", "False", CHANGING),
    ("index-split-edge", "a split keeps the last token of a bucket", TOKENS, "bisect_right(old_tokens, last)", "bisect_left(old_tokens, last)", CHANGING),
    ("index-drops-returned", "a member that has returned keeps its tokens", TOKENS, "former.delete(name) if name in former else former", "former", OWNERS + "a_leave_and_a_return_touch_no_token"),
    ("index-shared-buckets", "a change leaves older indexes as they were", TOKENS, "index.buckets.copy()", "index.buckets", CHANGING),
    ("index-piles-up", "a new member displaces a former one", TOKENS, "list(islice(former, len(lacking)))", "()", NO_BUILD),
    ("version-too-far", "a reader that is far behind compares all members", VERSIONS, " or distance > len(recent)", "", HISTORY),
    ("version-other-origin", "versions of different origins are not compared", VERSIONS, "self.origin is not other.origin or ", "", HISTORY),
    ("version-backwards", "an older view undoes the newer changes", VERSIONS, "self.recent if self.count > other.count else other.recent", "self.recent", LARGE + "versions_name_the_members_between_them_in_both_directions"),
    ("prepare-no-takeover", "a caller of prepare_ring outlasts all that are cancelled", "listeners/listener.py", "async with self._preparing[name]:", "if True:", LARGE + "the_last_caller_builds_the_ring_if_all_others_are_cancelled"),
)  # fmt: skip

MUTANTS = tuple(one(f"routing-{name}", *rest) for name, *rest in _EDITS)
