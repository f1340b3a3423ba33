"""Mutants of the HTTP service: what its clients are promised, and who must not be one."""

from __future__ import annotations

from typing import Final

from tests.mutants.sources import one

EVENTS, RESOURCES = "listeners/http/events.py", "listeners/http/resources.py"
WATCH, GUARD = "listeners/http/watch.py", "src/trex_paxos/runtime/http/auth.py"
VITALS = "trex_core/monitoring/vitals.py"
PLACE, CREDENTIALS = (
    "src/trex_paxos/runtime/http/binding.py",
    "src/trex_paxos/runtime/http/credentials.py",
)
_API: Final = "listeners/http/test_http.py::"
_SERVICE: Final = "listeners/http/test_service.py::"
_READY: Final = "core/monitoring/test_vitals.py::test_who_is_ready"

HTTP: Final = (
    one(
        "http-gap-is-not-said",
        "a stream that cannot go on from where its client was begins with the whole state",
        EVENTS,
        "                    changes = None\n                    continue\n",
        "                    continue\n",
        _API + "test_a_client_goes_on_without_a_gap_after_a_restart_from_a_snapshot",
    ),
    one(
        "http-changed-is-304",
        "what has changed is sent again",
        RESOURCES,
        "<= slot and not await watch.touched(tag, touches):\n",
        "<= slot:\n",
        _API + "test_what_has_not_changed_since_the_slot_of_its_tag_is_not_sent_again",
    ),
    one(
        "http-goes-back-in-time",
        "an answer is not older than what its client has seen",
        RESOURCES,
        "        if not changed and listener.applied < about.after:\n",
        "        if False:\n",
        _API + "test_a_blocking_query_ends_unchanged_at_its_deadline",
    ),
    one(
        "http-linearizable-is-local",
        "a linearizable read waits for the barrier",
        WATCH,
        '            if level.read == "linearizable":\n',
        "            if False:\n",
        _API + "test_linearizable_waits_for_the_barrier_of_the_voters",
    ),
    one(
        "http-any-origin",
        "pages of other sites read nothing",
        GUARD,
        "        if origin is not None and origin != f",
        "        if origin and not origin and origin != f",
        _SERVICE + "test_no_web_page_reads_what_is_on_loopback",
    ),
    one(
        "http-any-host",
        "a name that a web page has point here is not this machine",
        GUARD,
        "        if self._is_local and self._host and not self._is_own(host):\n",
        "        if self._is_local and self._host and not host:\n",
        _SERVICE + "test_no_web_page_reads_what_is_on_loopback",
    ),
    one(
        "http-any-token",
        "a token must be one of the file's",
        CREDENTIALS,
        "and any(known)",
        "and bool(known)",
        _SERVICE + "test_with_a_token_file_nobody_asks_without_a_token",
    ),
    one(
        "http-no-certificate",
        "who asks from elsewhere needs a certificate if there is no token",
        GUARD,
        "        if self._is_local and self._tokens is None:\n",
        "        if self._tokens is None:\n",
        _SERVICE + "test_elsewhere_a_certificate_of_the_cluster_is_needed",
    ),
    one(
        "http-revoked-may-ask",
        "a revoked certificate is refused, also in the middle of a stream",
        GUARD,
        "        if holder.serial in await self._revoked():\n",
        "        if False:\n",
        _SERVICE + "test_elsewhere_a_certificate_of_the_cluster_is_needed",
    ),
    one(
        "http-socket-for-all",
        "the unix socket is its owner's alone",
        "src/trex_paxos/runtime/net/unix.py",
        "        inode = make_private(path)  # before anybody can connect\n",
        "        inode = 0\n",
        _SERVICE + "test_the_service_lives_beside_its_listener_and_ends_with_it",
    ),
    one(
        "http-status-for-all",
        "what a voter knows of its cluster is not for everybody",
        GUARD,
        '("/livez", "/readyz", "/metrics")\n',
        '("/livez", "/readyz", "/metrics", "/status")\n',
        _SERVICE + "test_elsewhere_a_certificate_of_the_cluster_is_needed",
    ),
    one(
        "ready-by-an-old-report",
        "a quorum that was known when a stopped voter last reported is not known now",
        VITALS,
        "vitals.quorum_age_ms + silent_ms if",
        "vitals.quorum_age_ms if",
        _READY,
    ),
    one(
        "ready-though-silent",
        "who does not report is not ready",
        VITALS,
        'why if silent_ms > SILENT_MS else ""',
        'why if silent_ms > DEAD_MS else ""',
        _READY,
    ),
)
