"""Mutants of the files in ``src/trex_paxos/runtime/``."""

from tests.mutants.tree import one

DAEMONS = "src/trex_paxos/runtime/aio/daemon_threads.py"
FORKS = "src/trex_paxos/runtime/aio/forks.py"
AUTH = "src/trex_paxos/runtime/http/auth.py"
GUARD = "src/trex_paxos/runtime/http/guard.py"
CONNECTION = "src/trex_paxos/runtime/http/connection.py"
CREDENTIALS = "src/trex_paxos/runtime/http/credentials.py"
ACCEPTOR = "src/trex_paxos/runtime/net/acceptor.py"
CATCHUP_CLIENT = "src/trex_paxos/runtime/net/catchup_client.py"
CATCHUP_SERVER = "src/trex_paxos/runtime/net/catchup_server.py"
FANOUT = "src/trex_paxos/runtime/net/fanout.py"
PORTABLE = "src/trex_paxos/runtime/system/portable.py"
RESOLVER = "src/trex_paxos/runtime/net/resolver.py"
UNIX = "src/trex_paxos/runtime/net/unix.py"

BLAMED = (
    "runtime/test_stop_iteration.py::"
    "test_the_error_of_a_thread_blames_the_function_and_not_a_coroutine"
)

MUTANTS = (
    one(
        "paths-take-an-error-for-a-missing-file",
        "stored data that cannot be examined does not look missing",
        "src/trex_paxos/runtime/system/paths.py",
        "    except FileNotFoundError, NotADirectoryError:\n",
        "    except OSError:\n",
        "runtime/test_paths.py::test_an_error_is_not_taken_for_a_missing_file",
    ),
    one(
        "portable-sync-stays-in-the-drive",
        "where there is F_FULLFSYNC, a sync uses it",
        PORTABLE,
        "    if _FULL_SYNC is None:\n",
        "    if True:\n",
        "runtime/test_portable.py::test_a_failed_full_sync_is_not_replaced_by_a_weaker_one",
    ),
    one(
        "portable-unknown-peer-is-root",
        "an answer of an unknown version names no user",
        PORTABLE,
        " or any(found[:4]):",
        ":",
        "runtime/test_portable.py::test_a_peer_is_the_user_that_the_kernel_names_and_else_nobody",
    ),
    one(
        "fork-disturbs-its-parent",
        "a forked process leaves the connection of its parent alone",
        FORKS,
        "                    os.dup2(closed.fileno(), descriptor, inheritable=False)\n",
        "                    pass\n",
        "runtime/test_forks.py::test_a_child_loses_our_open_sockets_and_keeps_those_that_reuse_a_number",
    ),
    one(
        "http-any-origin",
        "pages of other sites read nothing",
        GUARD,
        "origin not in (own, ",
        "origin not in (own, origin, ",
        "listeners/http/test_service.py::test_no_web_page_reads_what_is_on_loopback",
    ),
    one(
        "http-any-host",
        "a name that a web page has point here is not this machine",
        GUARD,
        "not self._is_own(host):",
        "not host:",
        "listeners/http/test_service.py::test_no_web_page_reads_what_is_on_loopback",
    ),
    one(
        "http-no-certificate",
        "who asks from elsewhere needs a certificate if there is no token",
        GUARD,
        "if self.is_local and self.tokens is None and",
        "if self.tokens is None and",
        "listeners/http/test_service.py::test_elsewhere_a_certificate_of_the_cluster_is_needed",
    ),
    one(
        "http-revoked-reads-on",
        "a response has nothing that was written after its certificate was revoked",
        AUTH,
        "if caller.proof is not None:",
        "if False:",
        "listeners/http/test_service.py::test_a_revocation_ends_streams_and_polls_before_they_show_more",
    ),
    one(
        "http-revoked-may-ask",
        "a revoked certificate is refused, also in the middle of a stream",
        GUARD,
        "        if holder.serial in revoked:\n",
        "        if False:\n",
        "listeners/http/test_service.py::test_elsewhere_a_certificate_of_the_cluster_is_needed",
    ),
    one(
        "http-status-for-all",
        "what a voter knows of its cluster is not for everybody",
        AUTH,
        '("/livez", "/readyz", "/metrics")\n',
        '("/livez", "/readyz", "/metrics", "/status")\n',
        "listeners/http/test_service.py::test_elsewhere_a_certificate_of_the_cluster_is_needed",
    ),
    one(
        "accepted-beyond-the-limit",
        "a connection that is closed makes room for one other only",
        CONNECTION,
        "        self.connections.discard(self)  # or",
        "        # or",
        "runtime/test_acceptor.py::test_a_crowd_does_not_exceed_the_limit_of_http_connections",
    ),
    one(
        "http-any-token",
        "a token must be one of the file's",
        CREDENTIALS,
        "and any(known)",
        "and bool(known)",
        "listeners/http/test_service.py::test_with_a_token_file_nobody_asks_without_a_token",
    ),
    one(
        "accepted-and-cancelled",
        "a connection is closed also if its task has not begun",
        ACCEPTOR,
        "        while self.new:\n            self.drop_oldest()\n",
        "        for task in self._tasks:\n            task.cancel()\n",
        "runtime/test_acceptor.py::test_no_connection_outlives_its_server[archive]",
    ),
    one(
        "accepted-all-at-once",
        "one connection is accepted per pass of the loop",
        ACCEPTOR,
        'overridden."""\n        await asyncio.sleep(0)\n',
        'overridden."""\n',
        "runtime/test_acceptor.py::test_a_server_that_stops_leaves_a_crowd_to_its_successor",
    ),
    one(
        "greetings-without-limit",
        "only so many handshakes are under way",
        ACCEPTOR,
        "            self.drop_oldest()\n            self._count(",
        "            self._count(",
        "runtime/test_acceptor.py::test_the_oldest_handshakes_make_room_for_new_ones",
    ),
    one(
        "certificate-is-not-checked",
        "a catch-up client leaves a server whose certificate it rejects",
        CATCHUP_CLIENT,
        "        if why := check(holder):\n",
        '        if why := "":\n',
        "runtime/test_catchup.py::test_a_certificate_that_the_check_rejects_gets_no_connection",
    ),
    one(
        "answer-after-an-abort",
        "nothing is taken from a connection that was aborted",
        CATCHUP_CLIENT,
        "if not data or self._aborted:",
        "if not data:",
        "runtime/test_catchup.py::test_after_an_abort_an_answer_that_has_arrived_is_not_returned",
    ),
    one(
        "session-is-never-released",
        "a session that has ended frees its place",
        CATCHUP_SERVER,
        "        service.release(session)\n",
        "        pass\n",
        "runtime/test_catchup.py::test_one_connection_answers_request_after_request",
    ),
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
        "late-name-service-moves-a-voter",
        "a name means the same address to a voter as to others, however early it asked",
        RESOLVER,
        "    if others and not found:\n",
        "    if not others:\n",
        "runtime/test_sockets.py::test_a_name_service_that_comes_up_meanwhile_gives_the_same_address_as_later",
    ),
    one(
        "ipv6-comes-first",
        "a name that has addresses of both kinds means its IPv4 address where there is a way to it",
        RESOLVER,
        '    if any(map(has_route, found)):\n        return found, ""\n',
        "",
        "runtime/test_sockets.py::test_a_name_with_addresses_of_both_kinds_means_its_ipv4_address_where_there_is_a_way",
    ),
    one(
        "http-socket-for-all",
        "the unix socket is its owner's alone",
        UNIX,
        "        inode = make_private(path)  # before anybody can connect\n",
        "        inode = 0\n",
        "listeners/http/test_service.py::test_the_service_lives_beside_its_listener_and_ends_with_it",
    ),
    one(
        "keepalive-on-a-closed-socket",
        "a connection that has just ended raises nothing",
        "src/trex_paxos/runtime/net/keepalive.py",
        "    with suppress(OSError, ValueError):",
        "    with suppress(OSError):",
        "voters/net/test_closed.py::test_the_socket_of_an_aborted_connection_may_be_asked",
        "ValueError",
    ),
    one(
        "crowd-is-referred-by-reports",
        "a full node names its own followers",
        FANOUT,
        "chance.sample(followers, min(NAMED_MAX, len(followers)))",
        "[]",
        "runtime/test_fanout.py::test_a_full_node_names_its_own_followers_before_any_that_it_has_only_heard_of",
    ),
    one(
        "cancelled-block-ends-in-order",
        "a cancelled block is cancelled at its yield",
        "src/trex_paxos/runtime/aio/own_task.py",
        "                await anyio.lowlevel.checkpoint_if_cancelled()\n",
        "",
        "runtime/test_own_task.py::test_a_cancelled_block_runs_nothing_that_follows_the_yield",
    ),
    one(
        "stop-iteration-aside",
        "a StopIteration in a thread is reported as an error of the function",
        DAEMONS,
        "call_for_future(call)",
        "call()",
        BLAMED + "[call_in_thread]",
    ),
    one(
        "stop-iteration-executor",
        "a StopIteration in a thread is reported as an error of the function",
        DAEMONS,
        "call_for_future(fn, ",
        "fn(",
        BLAMED + "[in_daemon_executor]",
    ),
    one(
        "stop-iteration-pool",
        "a StopIteration in a thread is reported as an error of the function",
        "src/trex_paxos/runtime/aio/stop_iteration.py",
        "to_thread(call_for_future, ",
        "to_thread(",
        BLAMED + "[call_in_pool]",
    ),
)
