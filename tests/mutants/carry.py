"""Mutants of the stream without multicast: which rule each breaks, and the test that must
notice."""

from __future__ import annotations

from typing import Final

from tests.mutants.sources import ARCHIVE_SERVER, TRANSPORT, one

FANOUT, CARRIER = "src/trex_paxos/runtime/net/fanout.py", "voters/archive/stream_relay.py"

CARRY: Final = (
    one(
        "slow-follower-is-hoarded-for",
        "what a follower does not take is lost to it, and held for nobody",
        FANOUT,
        "        if self._transport.get_write_buffer_size() + len(data) <= FOLLOWER_BYTES_MAX:\n",
        "        if self._stuck_s is None:\n",
        "runtime/test_fanout.py::test_a_follower_that_takes_nothing_loses_datagrams_then_its_connection",
    ),
    one(
        "stream-goes-in-circles",
        "nobody follows who gets the stream through itself",
        FANOUT,
        "        if follow.instance in path:\n",
        "        if follow.instance == path[0]:\n",
        "runtime/test_fanout.py::test_who_gets_no_stream_or_gets_it_through_the_asker_carries_none",
    ),
    one(
        "busy-follower-blames-the-feed",
        "a feed is silent only if nothing waits after a time in which its reader was busy",
        FANOUT,
        "        for _ in range(2):  # after",
        "        for _ in range(1):  # after",
        "runtime/test_fanout.py::test_a_feed_is_not_silent_because_its_reader_was_busy",
        dies_of="ConnectionError",
    ),
    one(
        "archives-carry-what-archives-carry",
        "an archive carries to others only what its own voter says",
        FANOUT,
        "        to = [each for each in self._followers if own or not each.follow.own]\n",
        "        to = list(self._followers)\n",
        "runtime/test_fanout.py::test_all_followers_get_each_datagram_in_order_and_an_archive_only_its_owners",
    ),
    one(
        "reports-go-in-circles",
        "what another archive passes on goes to the voter and no further",
        CARRIER,
        "        if not archive:\n",
        "        if datagrams:\n",
        "voters/archive/test_stream_relay.py::test_what_an_archive_passes_on_goes_to_the_voter_and_no_further",
    ),
    one(
        "voter-feeds-an-archive-without-followers",
        "a voter hands over what it says only while somebody follows",
        TRANSPORT,
        "        if self._pair is not None and self._pair.followed(self._loop.time()):\n",
        "        if self._pair is not None:\n",
        "voters/net/test_peers.py::test_an_archive_that_hangs_or_has_ended_costs_the_voter_nothing",
    ),
    one(
        "followers-take-the-places-of-catch-up",
        "followers do not keep others from catching up",
        ARCHIVE_SERVER,
        "                self._open.pop(writer, None)  # followers have places of their own\n",
        "",
        "voters/archive/test_archive.py::test_followers_have_places_of_their_own_as_long_as_their_certificate_is_good",
    ),
)
