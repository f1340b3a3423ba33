"""Mutants of what makes commits quick: working copies of the state, merged Accepts, batches."""

from __future__ import annotations

from typing import Final

from tests.mutants.sources import PAXOS, WIRE, one

DELIVERY: Final = "trex_core/delivery.py"
MACHINE: Final = "trex_core/metadata/state.py"
SPARES: Final = "voters/spares.py"
_SHORT: Final = "core/test_delivery.py::test_every_short_history_of_one_session"
_SESSIONS: Final = "core/test_delivery.py::test_sessions_at_a_limit"
_METADATA: Final = "core/test_delivery.py::test_metadata_at_a_limit"
_ORDER: Final = (
    "voters/test_spares.py::test_no_value_changes_its_slot_or_ballot_in_any_order_of_sends"
)
_FRAMES: Final = "core/test_wire.py::test_later_frames_of_a_connection_are_checked_like_the_first"

QUICK: Final = (
    one(
        "later-frame-any-header",
        "each header is checked",
        WIRE,
        "start == self._start and",
        "self._start and",
        _FRAMES,
    ),
    one(
        "later-frame-any-tag",
        "the checksum covers the tag",
        WIRE,
        " and tag == _NO_TAG",
        "",
        _FRAMES,
    ),
    one(
        "later-frame-any-length",
        "each frame has a limit",
        WIRE,
        " and length <= self._body_bytes_max",
        "",
        _FRAMES,
    ),
    one(
        "later-frame-any-checksum",
        "each checksum is compared",
        WIRE,
        "self._crc)) != crc:",
        "self._crc)) < 0:",
        _FRAMES,
    ),
    one(
        "quick-empty-results-not-counted",
        "results of an owner are limited",
        DELIVERY,
        "if grown or len(results) != kept:",
        "if grown:",
        _SESSIONS,
    ),
    one(
        "quick-letters-for-bytes",
        "values are measured in bytes",
        MACHINE,
        "if old.value.isascii()",
        "if True",
        _METADATA,
    ),
    one(
        "run-ends-one-value-early",
        "a run is as long as it may be",
        PAXOS,
        "bisect.bisect(",
        "bisect.bisect_left(",
        "core/test_delivery.py::test_every_short_run_is_clipped_at_its_limits",
    ),
    one(
        "archive-without-a-pace",
        "a listener never slows a commit",
        "voters/archive.py",
        "self._send(writer, answer, pace)",
        "self._send(writer, answer)",
        "voters/test_pacing.py::test_a_listener_that_repeats_itself_waits_and_nobody_else_does",
    ),
    one(
        "stream-falls-off-the-shelf",
        "every fixed slot is streamed",
        "voters/publisher.py",
        ">= BACKLOG_SLOTS_MAX:",
        ">= 1 << 20:",
        "voters/test_publisher.py::test_no_slot_is_left_out_when_more_are_fixed_than_bursts_send",
    ),
    one(
        "delivered-runs-fill-the-buffer",
        "only what waits counts against the buffer",
        "trex_core/learner.py",
        "self.count_kept(piece, -1)",
        "pass",
        "core/test_learner.py::test_early_runs_in_any_order_are_counted_while_they_wait_and_delivered_once",
    ),
    one(
        "quick-retry-is-applied",
        "only the next command is applied",
        DELIVERY,
        "sequence != session.next",
        "sequence > session.next",
        _SHORT,
    ),
    one(
        "quick-skip-is-applied",
        "a SKIP applies nothing",
        DELIVERY,
        " or value.kind != Kind.COMMAND",
        "",
        _SHORT,
    ),
    one(
        "quick-command-acknowledges-less",
        "acknowledged results are dropped",
        DELIVERY,
        "if unanswered < sequence else sequence",
        "if unanswered < sequence else sequence - 1",
        _SHORT,
    ),
    one(
        "quick-session-over-its-limit",
        "results of a session are limited",
        DELIVERY,
        "len(results) >= SESSION",
        "len(results) > SESSION",
        _SESSIONS,
    ),
    one(
        "quick-owner-over-its-limit",
        "results of an owner are limited",
        DELIVERY,
        "totals.results >= rules",
        "totals.results > rules",
        _SESSIONS,
    ),
    one(
        "quick-owner-bytes-not-counted",
        "bytes of an owner are limited",
        DELIVERY,
        "            totals.result_bytes += grown\n",
        "",
        _SESSIONS,
    ),
    one(
        "quick-applied-twice-at-a-limit",
        "a command is applied once",
        DELIVERY,
        "value, _applied_already(status, body))",
        "value, self._apply)",
        _SESSIONS,
    ),
    one(
        "quick-session-looks-unused",
        "use puts off expiry",
        DELIVERY,
        "        session.used_slot = slot\n",
        "",
        _SHORT,
    ),
    one(
        "quick-keys-not-counted",
        "collected keys count",
        MACHINE,
        "len(config) + len(self._added)",
        "len(config)",
        _METADATA,
    ),
    one(
        "quick-bytes-not-counted",
        "collected bytes count",
        MACHINE,
        "self._row_bytes + grown >",
        "self._state.row_bytes + grown >",
        _METADATA,
    ),
    one(
        "quick-key-stays-on-its-lease",
        "a plain write ends a key's lease",
        MACHINE,
        "elif type(old) is ConfigEntry:",
        "elif old.value is not None:",
        _METADATA,
    ),
    one(
        "quick-setting-unchecked",
        "settings of the ring are checked",
        MACHINE,
        "_MAX or key.startswith(SETTING_PREFIX):",
        "_MAX:",
        _METADATA,
    ),
    one(
        "quick-any-encoding",
        "a command has one encoding",
        "trex_core/metadata/commands.py",
        "put if _encoder.encode(put) == body else None",
        "put",
        _METADATA,
    ),
    one(
        "merged-over-a-gap",
        "a value keeps its slot",
        SPARES,
        "if held and not _continues(held[-1], message):",
        "if False:",
        _ORDER,
    ),
    one(
        "merged-what-was-held-is-lost",
        "a follower that becomes needed gets what was held",
        SPARES,
        "message = merged([*self._held.pop(to), message])",
        "del self._held[to]",
        _ORDER,
    ),
    one(
        "merged-after-the-heartbeat",
        "messages keep their order",
        SPARES,
        "elif to in self._held:",
        "elif False:",
        "voters/test_spares.py::test_a_heartbeat_does_not_overtake",
    ),
    one(
        "gathering-holds-up-everybody",
        "only regulars wait",
        "voters/gathering.py",
        " and not self._is_urgent",
        "",
        "voters/test_gathering.py::test_any_other_client_ends_the_wait",
    ),
)
