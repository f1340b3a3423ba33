# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the rule that nobody can write in another's name."""

from tests.mutants.tree import one

VOUCHING = "trex_core/access/vouching.py"
SESSIONS = "trex_core/sessions_fastpath.py"
RULE = "core/test_who.py::test_"
PROOF = RULE + "a_proof_holds_for_one_caller_one_writer_and_one_key"
NAME = RULE + "a_caller_has_a_name_that_a_certificate_could_have"
LEADER = "voters/server/test_callers.py::test_"

_EDITS = (
    ("no-key", "a proof needs the stream key", VOUCHING, "key=key.secret, ", "", PROOF),
    ("any-caller", "a proof is for one caller", VOUCHING, "\\n{caller}", "", PROOF),
    ("any-writer", "and for one certificate", VOUCHING, "{writer.name}\\n", "", PROOF),
    ("follower", "a writer with the stream key is no listener", VOUCHING, " or writer.follows", "", RULE + "a_writer_that_follows_cannot_name_a_caller"),
    ("control", "a caller's name is printable", VOUCHING, "name.isprintable() and ", "", NAME),
    ("unchecked", "a voter drops a caller without proof", "voters/net/clients.py", "request if request.caller is None else self._proven(client, request)", "request", LEADER + "a_caller_without_proof_is_dropped_and_its_command_stays"),
    ("too-early", "the log has no caller below level 6", "voters/server/leadership.py", " and self._replica.level >= NAMES_LEVEL", "", LEADER + "the_log_has_callers_from_level_6_on"),
    ("former-owner", "a closed session names nobody", SESSIONS, "self._before = self._sessions.open.get(value.session)", "self._before = self._sessions.open.get(value.session, self._before)", RULE + "a_session_that_is_not_open_names_nobody"),
    ("earlier-rows-stay", "the rows from before level 6 are removed with the others", "listeners/store/schema.py", "(*_EARLIER_LOG, *_NAMED_LOG) if", "_NAMED_LOG if", "listeners/store/test_who.py::test_the_earlier_rows_are_removed_like_any_others"),
)  # fmt: skip

MUTANTS = tuple(one(f"who-{name}", *rest) for name, *rest in _EDITS)
