"""Mutants of the files in ``voters/net/``."""

from tests.mutants.tree import one

ADDRESS_BOOK = "voters/net/address_book.py"
CATCHUP = "voters/net/catchup.py"
CLIENTS = "voters/net/clients.py"
LINKS = "voters/net/links.py"
MULTICAST = "voters/net/multicast.py"
PEERS = "voters/net/peers.py"
WRITE_BATCHING = "voters/net/write_batching.py"

MUTANTS = (
    one(
        "fleet-revoked-spare-is-served",
        "a certificate is judged at each request, and not only at a connection's first",
        "voters/net/clients.py",
        "if client.holder.refusal or client.holder.serial in self.revoked:",
        "if client.holder.refusal or (client.holder.serial in self.revoked and not client.known):",
        "client/driver/test_fleet.py::test_a_revoked_spare_is_not_served",
    ),
    one(
        "old-disk-is-heard",
        "what a disk without a seat says is dropped",
        ADDRESS_BOOK,
        "        return (voter, incarnation) in self._disks\n",
        "        return any(voter in era.voters for era in self._eras)\n",
        "voters/net/test_peers.py::test_a_disk_without_a_seat_is_not_heard_and_the_other_of_its_voter_is",
    ),
    one(
        "address-of-the-file-only",
        "a voter is reached where it says that it is",
        ADDRESS_BOOK,
        "        for seat in (*announced, *held, *forwarded, *file):\n",
        "        for seat in file:\n",
        "voters/net/test_peers.py::test_a_voter_is_reached_where_it_says_that_it_is",
        dies_of="TimeoutError",
    ),
    one(
        "addresses-are-not-passed-on",
        "a voter is also sought where it said to others that it is",
        ADDRESS_BOOK,
        "        for seat in (*announced, *held, *forwarded, *file):\n",
        "        for seat in (*announced, *held, *file):\n",
        "voters/server/test_reconfiguration.py::test_an_address_that_others_pass_on_comes_before_the_files",
    ),
    one(
        "revoked-archive-is-believed",
        "a voter learns nothing from who shows a revoked certificate",
        CATCHUP,
        "        if holder.serial in self.revoked:\n",
        "        if not holder.serial:\n",
        "voters/archive/test_archive.py::test_a_voter_learns_nothing_from_who_was_revoked",
    ),
    one(
        "rights-are-not-asked",
        "each request is asked of the certificate it came under",
        CLIENTS,
        "            if why := why_denied(grant, request, self._names, voters):\n",
        '            if why := "":\n',
        "voters/net/test_clients.py::test_what_a_certificate_does_not_allow_is_refused_and_never_queued",
    ),
    one(
        "revoked-client-is-served",
        "who holds a revoked certificate is refused",
        CLIENTS,
        " or client.holder.serial in self.revoked:\n",
        ":\n",
        "voters/net/test_clients.py::test_what_a_certificate_does_not_allow_is_refused_and_never_queued",
    ),
    one(
        "who-went-away-still-waits",
        "a client that goes away leaves nothing behind at the leader",
        CLIENTS,
        "        self.server.hooks.on_gone(self)\n",
        "",
        "voters/server/test_watches.py::test_nothing_is_left_of_who_gives_up_or_goes_away",
        dies_of="ExceptionGroup",
    ),
    one(
        "links-of-who-has-gone-stay-open",
        "links close when a voter has no seat any more",
        LINKS,
        "        for peer in self._links.keys() - peers:\n",
        "        for peer in ():\n",
        "voters/net/test_peers.py::test_links_open_and_close_with_the_seats",
    ),
    one(
        "said-to-another-voter",
        "what is said to one voter is nothing to another",
        PEERS,
        "                if part.receiver not in (0, self._me.id):\n",
        "                if part.receiver < 0:\n",
        "voters/net/test_peers.py::test_what_is_said_to_one_voter_is_nothing_to_another",
    ),
    one(
        "secret-told-to-an-impostor",
        "a voter's secret is told to that voter only",
        LINKS,
        "        if why_not_voter(holder.grant, self._peer):\n",
        "        if not holder.grant.name:\n",
        "voters/net/test_peers.py::test_who_answers_with_another_voters_certificate_is_told_nothing",
    ),
    one(
        "voter-feeds-an-archive-without-followers",
        "a voter hands over what it says only while somebody follows",
        MULTICAST,
        "        if self._pair is not None and self._pair.followed(self._loop.time()):\n",
        "        if self._pair is not None:\n",
        "voters/net/test_peers.py::test_an_archive_that_hangs_or_has_ended_costs_the_voter_nothing",
    ),
    one(
        "gathering-holds-up-everybody",
        "only regulars wait",
        WRITE_BATCHING,
        " and not self._is_urgent",
        "",
        "voters/net/test_write_batching.py::test_any_other_client_ends_the_wait",
    ),
    one(
        "any-submit-may-be-large",
        "only a command, whose level the leader checks, may be above 1 MiB",
        CLIENTS,
        "if submit.kind != Kind.COMMAND:",
        "if False:",
        "voters/net/test_clients.py::test_only_etcds_commands_have_the_higher_limit",
    ),
    one(
        "slow-download-is-repeated",
        "a voter does not download again what has just arrived",
        CATCHUP,
        "            self._wanted = (self._wanted[0], missing)\n",
        "            pass\n",
        "voters/net/test_catchup.py::test_what_has_arrived_at_last_is_not_downloaded_again",
    ),
    one(
        "slow-frame-is-cut",
        "a frame that makes progress may take long",
        "voters/net/frame_server.py",
        "now - max(self.since, self.progress_s)",
        "now - self.since",
        "voters/net/test_clients.py::test_a_frame_may_take_long_if_it_makes_progress",
    ),
    one(
        "slow-abandoned-command-is-proposed",
        "large commands of a closed connection are dropped",
        CLIENTS,
        "    return not client.open and len(submit.command) > SMALL_BYTES\n",
        "    return False\n",
        "voters/net/test_clients.py::test_large_commands_of_a_closed_connection_are_not_proposed",
    ),
    one(
        "other-history-is-downloaded-again",
        "a refused snapshot is not downloaded again",
        CATCHUP,
        "            self._refused = offer.chain, str(error)\n",
        "",
        "voters/server/test_mistakes.py::test_no_voter_takes_a_snapshot_from_before_the_cluster_was_formatted_again",
    ),
)
