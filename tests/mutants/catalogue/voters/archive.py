# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the files in ``voters/archive/``."""

from tests.mutants.tree import one

ANSWERS = "voters/archive/answers.py"
SERVER = "voters/archive/server.py"
STREAM_RELAY = "voters/archive/stream_relay.py"

MUTANTS = (
    one(
        "each-reads-a-snapshot-for-itself",
        "a snapshot is read once, however many ask for it first",
        ANSWERS,
        "            if reading is None or (reading.done() and reading.exception() is not None):\n",
        "            if reading is None or not reading.done() or reading.exception() is not None:\n",
        "voters/archive/test_archive.py::test_a_snapshot_is_read_once_however_many_ask_for_it_first",
    ),
    one(
        "offer-below-what-is-asked",
        "a snapshot is offered only to whom it brings something",
        ANSWERS,
        "            if slot < first:\n                continue\n",
        "            if slot < first - 1:\n                continue\n",
        "voters/archive/test_archive.py::test_a_snapshot_is_offered_only_if_it_reaches_what_is_asked_for",
    ),
    one(
        "signed-end-is-not-the-last-slot",
        "an answer's signed end is the last slot it holds",
        ANSWERS,
        "                end = self._signer.signed_tip(first + len(values) - 1, chain)\n",
        "                end = self._signer.signed_tip(first + len(values), chain)\n",
        "voters/archive/test_archive.py::test_follows_a_journal_that_is_being_written",
    ),
    one(
        "fixed-instead-of-accepted",
        "a voter tells the highest slot that it has accepted: one that it does not know to be fixed may be acknowledged",
        ANSWERS,
        ".last_accepted)",
        ".tip[0])",
        "voters/archive/test_archive.py::test_the_highest_accepted_slot_is_told_as_soon_as_it_is_written",
    ),
    one(
        "barrier-shares-an-earlier-read",
        "a barrier is answered by a read that began after it came",
        "voters/archive/reading.py",
        "            self._next_barrier = None  # a read that has begun could miss a later barrier's slot\n            answer, _ = await self.answer(request, None)\n",
        "            answer, _ = await self.answer(request, None)\n            self._next_barrier = None\n",
        "voters/archive/test_hanging_disk.py::test_barriers_share_only_a_read_that_begins_after_them",
    ),
    one(
        "followers-take-the-places-of-catch-up",
        "followers do not keep others from catching up",
        SERVER,
        "            self._open.pop(session, None)  # followers have their own limit\n",
        "",
        "voters/archive/test_archive.py::test_followers_have_places_of_their_own_as_long_as_their_certificate_is_good",
    ),
    one(
        "readers-take-the-places-of-catch-up",
        "readers do not keep others from reading, catching up or subscribing",
        SERVER,
        "        self._open.pop(session, None)\n        self._readers.pop",
        "        self._readers.pop",
        "voters/archive/test_readers.py::test_busy_readers_keep_nobody_out",
    ),
    one(
        "readers-without-a-limit",
        "an archive keeps a limited number of readers",
        SERVER,
        "if len(self._readers) > self._readers_max:",
        "if False:",
        "voters/archive/test_readers.py::test_one_reader_too_many_is_answered_and_the_longest_idle_one_leaves",
    ),
    one(
        "readers-take-all-files",
        "readers leave an archive the files that it needs",
        SERVER,
        "RLIMIT_NOFILE)[0] // 2",
        "RLIMIT_NOFILE)[0]",
        "voters/archive/test_readers.py::test_one_reader_too_many_is_answered_and_the_longest_idle_one_leaves",
    ),
    one(
        "reader-catches-up-without-a-place",
        "a barrier is no way round the limit of catch-up",
        SERVER,
        "            if not await self._place(session):\n                return False\n",
        "",
        "voters/archive/test_readers.py::test_a_reader_that_catches_up_needs_a_place",
    ),
    one(
        "readers-without-a-pace",
        "readers leave an archive time for catch-up and the stream",
        SERVER,
        "        self._barriers.spend(1)\n",
        "",
        "voters/archive/test_readers.py::test_readers_above_the_rate_wait_and_nobody_else_does",
    ),
    one(
        "backlog-of-abandoned-connections",
        "a connection gets its turn before its node gives up",
        SERVER,
        "        sock.listen(BACKLOG)\n",
        "",
        "voters/archive/test_readers.py::test_no_more_connections_wait_than_get_their_turn_in_time",
    ),
    one(
        "archive-without-a-pace",
        "a listener never slows a commit",
        SERVER,
        "self._send(writer, answer, pace)",
        "self._send(writer, answer)",
        "voters/archive/test_rate_limit.py::test_a_listener_that_repeats_itself_waits_and_nobody_else_does",
    ),
    one(
        "reports-go-in-circles",
        "what another archive passes on goes to the voter and no further",
        STREAM_RELAY,
        "        if not archive:\n",
        "        if datagrams:\n",
        "voters/archive/test_stream_relay.py::test_what_an_archive_passes_on_goes_to_the_voter_and_no_further",
    ),
    one(
        "follower-forges-the-figures",
        "only the archive reports its overflow to the voter",
        STREAM_RELAY,
        "            if datagram.startswith(OVERFLOW):\n",
        "            if False:\n",
        "voters/archive/test_overflow.py::test_a_follower_cannot_forge_the_figures",
    ),
    one(
        "first-state-is-too-old-to-offer",
        "a new disk gets a snapshot, however old",
        ANSWERS,
        "first if is_new else near_tip",
        "near_tip",
        "voters/archive/test_archive.py::test_a_new_disk_gets_a_snapshot_however_old",
    ),
)
