"""Mutants of the files in ``src/trex_paxos/agent/render/``."""

from tests.mutants.tree import one

BARE_TESTS = "src/trex_paxos/agent/render/bare_tests.py"
EMPTY_RINGS = "src/trex_paxos/agent/render/empty_rings.py"
EXPIRED = "src/trex_paxos/agent/render/expired.py"
TARGET = "src/trex_paxos/agent/render/target.py"
PERMISSIONS = "src/trex_paxos/agent/render/permissions.py"
MEMBERS = "src/trex_paxos/agent/render/members.py"
PARSING = "src/trex_paxos/agent/render/parsing.py"
SOURCES = "src/trex_paxos/agent/render/sources.py"
TEMPLATE = "src/trex_paxos/agent/render/template.py"
WORDS = "src/trex_paxos/agent/render/words.py"
OF_TEMPLATE = "agent/render/test_template.py::test_"
OF_FOLLOWING = "agent/render/test_following.py::test_"
OF_EMPTY = "agent/render/test_empty_rings.py::test_"
OF_EXPIRED = "agent/render/test_expired.py::test_"
OF_BARE_TESTS = "agent/render/test_bare_tests.py::test_"
OF_PERMISSIONS = "agent/render/test_permissions.py::test_"
NO_PATH = OF_TEMPLATE + "no_path_leads_to_text_that_is_no_word"
NO_JSON_PATH = "agent/render/test_filters.py::test_json_brings_only_plain_words_into_a_file"
TEXT = "a member's text stays text"

MUTANTS = (
    one("render-word-begins", TEXT, WORDS, "_WORD.fullmatch(", "_WORD.match(", NO_PATH),
    one(
        "render-unsafe-printed",
        TEXT,
        WORDS,
        'self._origin.refuse(NO_WORD)\n        return ""',
        "return self._text",
        NO_PATH,
    ),
    one(
        "render-unsafe-part",
        TEXT,
        WORDS,
        "guarded(part, self._origin)",
        "part",
        OF_TEMPLATE + "only_the_parts_that_are_words_can_be_printed",
    ),
    one("render-json-text", TEXT, PARSING, "guarded(str(value), origin)", "value", NO_JSON_PATH),
    one("render-json-name", TEXT, PARSING, "_parsed(name, origin)", "name", NO_JSON_PATH),
    one("render-json-tree", TEXT, PARSING, "_MemberJsonTree(value, origin)", "value", NO_JSON_PATH),
    one("render-any-host", TEXT, "trex_core/addresses.py", "why_no_host(host) or ", "", NO_PATH),
    one(
        "render-any-name",
        TEXT,
        MEMBERS,
        """self._word("attribute's name", name)""",
        "name",
        NO_PATH,
    ),
    one("render-row-shown", TEXT, MEMBERS, "repr(dict(self))", "repr(self._member)", NO_PATH),
    one(
        "render-no-sandbox",
        TEXT,
        "src/trex_paxos/agent/render/sandbox.py",
        "    def skips(self)",
        "    is_safe_attribute = lambda *_: True\n\n    def skips(self)",
        OF_TEMPLATE + "the_sandbox_hides_the_row",
    ),
    one(
        "render-one-freezes-all",
        "one bad member does not freeze the file",
        "src/trex_paxos/agent/render/origins.py",
        "(why, exc=error)",
        "(why)",
        OF_TEMPLATE + "a_missing_field_leaves_out_only_its_member",
    ),
    one(
        "render-empty-list",
        "an empty list replaces no file",
        TEMPLATE,
        "if listing.has_members and not listed and",
        "if False and",
        OF_TEMPLATE + "an_empty_list_must_be_allowed",
    ),
    one(
        "render-runs-on-after-skipping",
        "one bad member does not take others out of the file",
        "src/trex_paxos/agent/render/skipping.py",
        "if self._has_skipped:",
        "if False:",
        "agent/render/test_cost.py::test_a_member_is_judged_in_the_place_that_it_finally_gets",
        dies_of="RenderError",
    ),
    one(
        "render-keeps-standby",
        "a demoted primary leaves the file",
        EMPTY_RINGS,
        "if others or not self._keeps_standby:",
        "if others:",
        OF_EMPTY + "a_member_on_standby_is_dropped_and_does_not_return",
    ),
    one(
        "render-empty-unchecked",
        "only a check lets a ring without last members be empty",
        EMPTY_RINGS,
        "not old.has_check or ",
        "",
        OF_EMPTY + "a_ring_without_last_members_needs_a_check_that_accepts_it",
    ),
    one(
        "render-first-empties",
        "a file without a record is not emptied",
        EMPTY_RINGS,
        " or self._is_unrecorded(old)\n",
        "\n",
        OF_EMPTY + "a_file_without_a_record_stays_while_any_ring_is_empty",
    ),
    one(
        "render-record-unsynced",
        "the record survives a power cut",
        TARGET,
        "only_writer=True)",
        "only_writer=True, synced=False)",
        OF_EMPTY + "the_record_is_synced",
    ),
    one(
        "render-expired-revoked",
        "a server that left on purpose does not return",
        EXPIRED,
        "delivery.writer is None",
        "True",
        OF_EXPIRED + "a_member_that_left_on_purpose_does_not_count",
    ),
    one(
        "render-expired-forgotten",
        "an outage does not leave one server with all requests",
        EXPIRED,
        "(*members, *others)",
        "members",
        OF_EXPIRED + "a_member_counts_for_one_lease_before_the_last_left",
    ),
    one(
        "render-expired-strict",
        "a replaced primary does not return",
        EXPIRED,
        " and STRICT not in old.attributes",
        "",
        OF_EXPIRED + "a_strict_member_does_not_count",
    ),
    one(
        "render-strict-unmarked",
        "a replaced primary does not return",
        "src/trex_paxos/client/holding/holder.py",
        "strict=self._options.rules.is_strict",
        "strict=False",
        "client/test_holding.py::test_strict_member_is_marked_and_has_room_for_as_many_attributes",
    ),
    one(
        "render-bare-test",
        "`false` never counts as true",
        "src/trex_paxos/agent/render/compiling.py",
        "            _refuse_bare_tests(tree, name)\n",
        "",
        OF_BARE_TESTS + "the_error_has_every_line_and_the_remedies",
    ),
    one(
        "render-bare-test-of-later-text",
        "`false` never counts as true",
        BARE_TESTS,
        "old | value, True",
        "old | value, False",
        OF_BARE_TESTS + "text_is_rejected_wherever_a_boolean_works",
    ),
    one(
        "render-keys-for-all",
        "other users cannot read a new file with keys",
        PERMISSIONS,
        "MODE_WITH_KEYS if has_keys else 0o666",
        "0o666",
        OF_PERMISSIONS + "a_new_file_with_keys_is_hidden_from_other_users",
    ),
    one(
        "render-drops-acl",
        "a replaced file keeps its ACL",
        PERMISSIONS,
        "acl=old.acl, ",
        "",
        OF_PERMISSIONS + "the_acl_stays_also_in_a_new_release",
    ),
    one(
        "render-follows-silence",
        "a total silence leaves the list whole",
        TEMPLATE,
        "self._silent_rings.whole(name, found)",
        "found",
        OF_TEMPLATE + "a_list_stays_whole_while_silence_empties_its_ring",
    ),
    one(
        "render-unconfirmed",
        "an old state replaces no file",
        SOURCES,
        '"linearizable"',
        '"local"',
        OF_FOLLOWING + "a_state_that_no_voter_confirms_is_not_used",
    ),
    one(
        "render-hidden-key",
        "a hidden key does not look missing",
        SOURCES,
        "rings, is_limited, grant)",
        "rings, is_limited)",
        OF_FOLLOWING + "a_key_that_is_hidden_from_the_reader_does_not_look_missing",
    ),
    one(
        "render-part-of-a-ring",
        "a part of a ring replaces no file",
        SOURCES,
        '"default" not in self._readable',
        "False",
        OF_FOLLOWING + "a_limited_reader_gets_a_whole_ring_or_none",
    ),
)
