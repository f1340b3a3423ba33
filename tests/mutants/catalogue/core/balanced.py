"""Mutants of the spread "balanced", the ranges of a member, and the ring settings for nodes."""

from tests.mutants.tree import one

CORE = "trex_core/metadata/"
BALANCED = CORE + "rings/balanced.py"
RING = CORE + "rings/ring.py"
SPECS = CORE + "rings/specs.py"

CASE = "core/metadata/test_balanced.py::test_"
RING_CASE = "core/metadata/test_ring.py::test_"
SETTINGS_CASE = "core/metadata/test_rings.py::test_"
MODEL = CASE + "any_history_is_as_in_the_model[12-True]"

MUTANTS = (
    one(
        "balanced-extra-never-ends",
        "only so many zones get one more copy",
        BALANCED,
        "most = cap - 1",
        "most = cap",
        CASE + "no_zone_holds_more_copies_than_it_must",
    ),
    one(
        "balanced-cap-too-high",
        "a zone holds no more copies than it must",
        BALANCED,
        "if places >= want:",
        "if places > want or cap > want:",
        CASE + "known_answers_of_explicit_tokens",
    ),
    one(
        "balanced-zoneless-not-counted",
        "a member without a zone counts as a zone",
        BALANCED,
        "places = zoneless + sum(",
        "places = zoneless * (cap > 1) + sum(",
        MODEL,
    ),
    one(
        "balanced-jump-ignores-the-wrap",
        "a walk that jumps meets members in the order of the ring",
        BALANCED,
        "return found[wrapped:] + found[:wrapped]",
        "return found",
        MODEL,
    ),
    one(
        "balanced-never-jumps",
        "a walk does not pass all tokens to find a rare member",
        BALANCED,
        "if looked >= PLAIN_TOKENS:",
        "if False:",
        CASE + "a_walk_jumps_to_a_rare_member",
    ),
    one(
        "balanced-always-jumps",
        "a short walk does not sort the tokens of a large ring",
        BALANCED,
        "if looked < self._index.cost(chosen, full):",
        "if False:",
        CASE + "a_walk_does_not_jump_while_that_costs_more",
    ),
    one(
        "balanced-rules-without-cap",
        "all ranges are compared if the spread changes",
        RING,
        "return *rules, self._balanced.cap, self._balanced.extra",
        "return rules",
        CASE + "a_change_of_the_spread_gives_the_ranges_that_differ",
    ),
    one(
        "balanced-change-walks-the-ring",
        "the search near a token ends at the first walk that passes over it",
        RING,
        " or (is_balanced and member not in replicas)",
        "",
        RING_CASE + "the_ranges_of_a_member_need_few_walks_in_a_large_ring",
    ),
    one(
        "balanced-plans-never-meet",
        "two plans of a balanced ring depend on each other",
        RING,
        "runs = [(0, TOKEN_MAX)]",
        "runs = []",
        CASE + "any_two_changes_meet",
    ),
    one(
        "ranges-of-others",
        "the ranges of a member name it",
        RING,
        " and member in row.replicas]",
        "]",
        RING_CASE + "the_ranges_of_a_member_are_those_that_name_it",
    ),
    one(
        "ranges-of-heavy-walked-again",
        "the search near a token ends at the member's previous token",
        RING,
        "if distance and owner == member:",
        "if False:",
        RING_CASE + "the_ranges_of_a_heavy_member_are_not_walked_again_for_each_token",
    ),
    one(
        "ranges-of-miss-a-new-zone",
        "a walk takes a member of a new zone after any number of others",
        RING,
        "if is_zone_used and len(members)",
        "if len(members)",
        RING_CASE + "the_ranges_of_a_member_are_those_that_name_it",
    ),
    one(
        "ranges-of-follow-long-walks",
        "the ranges of a member need few walks although a zone is small",
        RING,
        "range(walks or self._entries.size)",
        "range(self._entries.size)",
        RING_CASE + "the_ranges_of_a_member_need_few_walks_in_a_large_ring",
    ),
    one(
        "places-as-ignores-entries",
        "rings with other tokens or zones place differently",
        RING,
        "self._entries is other._entries and ",
        "",
        RING_CASE + "a_ring_places_as_before_unless_tokens_or_zones_change",
    ),
    one(
        "ring-settings-below-level-7",
        "older levels reject the new settings and values",
        SPECS,
        "if level < NODES_LEVEL:",
        "if False:",
        SETTINGS_CASE + "below_level_7_its_settings_are_rejected_in_the_old_words",
    ),
    one(
        "ring-settings-listed-below-level-7",
        "a rejection at an older level keeps its text",
        SPECS,
        "known = _settings_at(level)",
        "known = ALL_SETTINGS",
        SETTINGS_CASE + "below_level_7_its_settings_are_rejected_in_the_old_words",
    ),
    one(
        "ring-settings-report-below-level-8",
        "level 7 rejects report_after_ms, as its release does",
        SPECS,
        '"report_after_ms": STAMPS_LEVEL',
        '"report_after_ms": STAMPS_LEVEL - 1',
        SETTINGS_CASE + "report_after_ms_begins_at_level_8",
    ),
    one(
        "ring-settings-report-above-level-8",
        "level 8 has report_after_ms",
        SPECS,
        '"report_after_ms": STAMPS_LEVEL',
        '"report_after_ms": STAMPS_LEVEL + 1',
        SETTINGS_CASE + "report_after_ms_begins_at_level_8",
    ),
    one(
        "ring-settings-of-nodes-left",
        "no setting of nodes is without its ring",
        CORE + "rings/rules.py",
        "for part in ALL_SETTINGS",
        "for part in ALL_SETTINGS[:3]",
        SETTINGS_CASE + "a_setting_of_nodes_never_outlives_its_ring",
    ),
)
