"""Both packages against a scripted listener."""

from __future__ import annotations

import ssl
import tempfile
from contextlib import ExitStack
from itertools import count, pairwise
from pathlib import Path
from urllib.parse import parse_qs

import pytest

from tests.helpers.outside import authority
from tests.helpers.waiting import until
from tests.sdk.drivers import HOUR_MS
from tests.sdk.scripted import OK, RESET, SILENCE, Reply, refusal, scripted
from trex_paxos.listeners.writes.once import READ_IT, REPEAT_IT

HELD = Reply(200, {"token": 7, "valid_ms": 2500})
FOR_LONG = Reply(200, {"token": 7, "valid_ms": HOUR_MS})
WAITING, ENDED = refusal(423, "waiting"), refusal(404, "lease_not_found")
OUTAGE = refusal(503, "unavailable")
WRITTEN = Reply(200, [{"slot": 9, "result": True}, {"slot": 9, "result": {"key": "k"}}])
MAY_LEARN = refusal(504, "outcome_unknown", REPEAT_IT)
CANNOT_LEARN = refusal(504, "outcome_unknown", READ_IT)
NOBODY = "unix:/nonexistent/http.sock"
QUICKLY = {"intervalMs": 5, "lingerMs": 0}


def page(status):
    """A proxy's own response."""
    return Reply(status, b"<html>no</html>")


def written_at(slot):
    return WRITTEN._replace(headers=(("x-trex-slot", str(slot)),))


@pytest.fixture
def serve():
    with ExitStack() as stack:
        place, names = Path(stack.enter_context(tempfile.TemporaryDirectory())), count()

        def start(routes, *, is_unix=False):
            path = place / str(next(names)) if is_unix else None
            return stack.enter_context(scripted(routes, path))

        yield start


# --- locks ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "replies",
    [
        pytest.param([HELD, SILENCE], id="silence"),
        pytest.param([HELD, OUTAGE], id="outage"),
        pytest.param([FOR_LONG, Reply(200, {"token": 8, "valid_ms": HOUR_MS})], id="another-token"),
        pytest.param([FOR_LONG, WAITING], id="back-in-the-queue"),
        pytest.param([FOR_LONG, page(403)], id="a-proxy-rejects"),
        pytest.param(
            [WAITING, ENDED, Reply(200, {"token": 6, "valid_ms": 0}), FOR_LONG, ENDED],
            id="late-grant-and-ended-lease",
        ),
    ],
)
def test_a_loss_stops_the_work_and_the_lease_is_deleted_after_it(trex, serve, replies):
    # The lease's time decides when the package gives up on a reply, which a busy machine may delay.
    # So the script moves on only when the holder has taken a grant.
    last = max(at for at, reply in enumerate(replies) if reply in (HELD, FOR_LONG))
    listener = serve({"PUT locks": replies[: last + 1]})
    lock = trex.open(listener.address).start("lock", "job", ttlMs=1500)
    assert lock.expect("holds") == 7
    deleted = len(listener.seen("DELETE leases"))
    listener.routes["PUT locks"] = replies[last + 1 :]
    lock.expect("stop")
    assert not lock.tell("held") and len(listener.seen("DELETE leases")) == deleted
    assert lock.finish() == ("failed", "lost")
    listener.seen("DELETE leases", deleted + 1)


@pytest.mark.parametrize("is_lost", [True, False], ids=["lost", "held"])
def test_a_loss_outranks_the_works_error_which_is_its_cause(trex, serve, is_lost):
    listener = serve({"PUT elections": [FOR_LONG], "POST txn": [SILENCE if is_lost else RESET]})
    lead = trex.open(listener.address).start("elect", "job", "me", ttlMs=900, writes="k")
    lead.expect("holds")
    if is_lost:
        listener.seen("POST txn", 1)
        listener.routes["PUT elections"] = [ENDED]
    assert lead.finish() == ("failed", "lost" if is_lost else "outcome_unknown")
    assert "write may have been applied" in lead.tell("why")


def test_a_holder_renews_through_faults_without_following_retry_after(trex, serve):
    busy = refusal(503, "busy", retry_after="3600")
    listener = serve({"PUT locks": [FOR_LONG, RESET, busy, page(502), busy, FOR_LONG]})
    lock = trex.open(listener.address).start("lock", "/a b+ü", ttlMs=1500)
    lock.expect("holds")
    for request in listener.seen("PUT locks", 7):
        name = request.path.removeprefix("/v1/locks/").partition("?")[0]
        assert request.headers["x-trex-name"] == name and name.startswith("%2Fa%20b")
    assert lock.tell("held") and lock.finish() == ("done", None)


def test_an_abort_stops_the_work_but_the_lock_is_kept_until_that_returns(trex, serve):
    listener = serve({"PUT locks": [FOR_LONG]})
    lock = trex.open(listener.address).start("lock", "job", ttlMs=600)
    lock.expect("holds")
    lock.tell("abort")
    lock.expect("stop")
    listener.seen("PUT locks", len(listener.seen("PUT locks")) + 2)
    assert lock.tell("held") and not listener.seen("DELETE leases")
    assert lock.finish() == ("done", None) and not lock.tell("held")


@pytest.mark.parametrize(("pause", "ttl_ms", "at_least_s"), [("1", HOUR_MS, 1), ("3600", 900, 0.3)])
def test_a_waiter_follows_retry_after_unless_its_lease_would_end(
    trex, serve, pause, ttl_ms, at_least_s
):
    full = refusal(429, "too_many_requests", retry_after=pause)
    listener = serve({"PUT locks": [full, full, FOR_LONG]})
    trex.open(listener.address).start("lock", "job", ttlMs=ttl_ms).expect("holds")
    times_s = [each.time_s for each in listener.seen("PUT locks")[:3]]
    assert sum(after - before for before, after in pairwise(times_s)) >= at_least_s


def test_an_abort_during_an_outage_does_not_wait_for_the_lease(trex, serve):
    """The calls are aborted while waiting, while releasing, and while reporting."""
    routes = {"PUT locks": [SILENCE], "PUT elections": [FOR_LONG], "PUT health": [OUTAGE]}
    listener = serve({**routes, "DELETE leases": [SILENCE]})
    waiter = trex.open(listener.address).start("lock", "job", ttlMs=HOUR_MS)
    member = trex.start("register", "web", body={}, ttlMs=HOUR_MS, **QUICKLY)
    leader = trex.start("elect", "lead", "me", ttlMs=HOUR_MS)
    leader.expect("holds")
    leader.tell("finish")
    for route in (*routes, "DELETE leases"):
        listener.seen(route, 1)
    for call in (waiter, member, leader):
        call.tell("abort")
    assert waiter.expect("failed") == "aborted"
    assert member.next() == leader.next() == ("done", None)
    assert listener.seen("PUT health")[-1].body == {"status": "stopped"}


@pytest.mark.parametrize("replies", [[WAITING, SILENCE], [OUTAGE]], ids=["queued", "outage"])
def test_the_wait_ends_and_the_queue_is_left(trex, serve, replies):
    listener = serve({"PUT locks": replies})
    assert trex.open(listener.address).error("lock", "job", waitMs=50, ttlMs=HOUR_MS) == "timeout"
    listener.seen("DELETE leases", 1)


def test_no_wait_gets_a_free_lock_and_never_ends_the_work(trex, serve):
    listener = serve({"PUT locks": [FOR_LONG]})
    lock = trex.open(listener.address).start("lock", "job", waitMs=0, ttlMs=2400)
    lock.expect("holds")
    listener.seen("PUT locks", 4)  # three renewals outlast the time for the first response
    assert lock.events.empty() and lock.finish() == ("done", None)


def test_sixteen_calls_are_queued_and_the_others_wait_in_order_without_a_lease(trex, serve):
    listener = serve({"PUT elections": [SILENCE], "PUT locks": [FOR_LONG]})
    trex.open(listener.address)

    def start(value, **options):
        return trex.start("elect", "job", value, ttlMs=HOUR_MS, **options)

    queued = [start("early") for _ in range(16)]
    listener.seen("PUT elections", 16)
    behind = {}
    for value in ("first", "aborted", "second", "third"):
        behind[value] = start(value)
        assert start("late", waitMs=20).expect("failed") == "timeout"
    behind["aborted"].tell("abort")
    assert behind["aborted"].expect("failed") == "aborted"
    assert len(listener.seen("POST leases")) == 16
    trex.start("lock", "job").expect("holds")  # a lock has its own queue

    # One call leaves the queue, and each that is granted the lead makes room while it still works.
    listener.routes["PUT elections"] = [FOR_LONG]
    queued[3].tell("abort")
    values = [each.body["value"] for each in listener.seen("PUT elections", 19)[16:]]
    assert values == ["first", "second", "third"]


# --- writes ---------------------------------------------------------------------------------------


def test_over_tcp_a_write_that_may_be_applied_is_not_repeated(trex, serve):
    for reply in (RESET, MAY_LEARN, refusal(500, "internal"), page(502), page(503), page(504)):
        for call in (("put", "k", "v"), ("delete", "k"), ("ask", "POST", "/v1/txn")):
            first, second = serve({"POST txn": [WRITTEN, reply, WRITTEN]}), serve({})
            assert trex.open(first.address, second.address).do("put", "k", "v") == 9
            assert trex.error(*call) == "outcome_unknown", reply
            keys = [each.headers["idempotency-key"] for each in first.seen("POST txn")]
            assert keys == [None, None] and not second.seen("POST txn")


def test_a_write_under_a_lock_compares_its_lease_and_tells_of_a_loss(trex, serve):
    def unmet(lease):
        return Reply(200, [{"slot": 9, "result": False}, {"slot": 9, "result": lease}])

    replies = [WRITTEN, unmet({"ttl_ms": HOUR_MS}), unmet(None), WRITTEN]
    listener = serve({"PUT locks": [FOR_LONG], "POST txn": replies})
    lock = trex.open(listener.address).start("lock", "job", ttlMs=HOUR_MS)
    lock.expect("holds")
    assert trex.do("put", "k", "v", ifHeld=lock.number) == 9
    assert listener.seen("POST txn")[0].body["compare"] == [{"lease": 1}]
    assert trex.error("put", "k", "v", ifHeld=lock.number, ifSlot=0) == "precondition_failed"
    assert trex.error("put", "k", "v", ifHeld=lock.number, ifSlot=0) == "lost"
    assert not lock.tell("held") and trex.error("delete", "k", ifHeld=lock.number) == "lost"
    assert len(listener.seen("POST txn")) == 3, "a lock that is known to be lost sends nothing"
    lock.expect("stop")
    assert lock.finish() == ("failed", "lost")


def test_a_write_that_was_not_applied_is_repeated_anywhere(trex, serve):
    busy = serve({"POST txn": [OUTAGE, page(429)]})
    slow = serve({"POST txn": [page(408), WRITTEN]})
    assert trex.open(NOBODY, busy.address, slow.address).do("put", "k", "v") == 9


@pytest.mark.parametrize(
    ("replies", "last"),
    [
        ([RESET, OUTAGE, MAY_LEARN, WRITTEN], ("done", 9)),
        ([RESET, refusal(409, "quota", x_trex_slot="9")], ("failed", "quota")),
        ([RESET, refusal(403, "forbidden")], ("failed", "outcome_unknown")),
        ([RESET, CANNOT_LEARN], ("failed", "outcome_unknown")),
        ([page(502)], ("failed", "outcome_unknown")),
    ],
    ids=["learned", "rejected", "rights-changed", "lost-track", "proxy"],
)
def test_on_a_socket_it_is_repeated_only_there_with_the_same_key(trex, serve, replies, last):
    agent, other = serve({"POST txn": [WRITTEN, *replies]}, is_unix=True), serve({}, is_unix=True)
    trex.open(agent.address, other.address).do("put", "k", "v")
    assert trex.start("put", "k", "v").next() == last
    earlier, *keys = (each.headers["idempotency-key"] for each in agent.seen("POST txn"))
    assert len(keys) == len(replies) and len({*keys}) == 1 and keys[0] not in (earlier, None)
    assert not other.seen("POST txn")


@pytest.mark.parametrize("first", [SILENCE, RESET], ids=["in-flight", "repeating"])
def test_an_aborted_write_says_that_it_may_be_applied(trex, serve, first):
    agent = serve({"POST txn": [first, refusal(503, "busy", retry_after="30")]}, is_unix=True)
    put = trex.open(agent.address).start("put", "k", "v")
    agent.seen("POST txn", 1 if first is SILENCE else 2)
    put.tell("abort")
    assert put.expect("failed") == "outcome_unknown"


def test_an_aborted_write_that_reached_nobody_is_only_aborted(trex):
    put = trex.open(NOBODY).start("put", "k", "v")
    put.tell("abort")
    assert put.expect("failed") == "aborted"


@pytest.mark.long
def test_a_write_is_given_up_before_its_key_can_be_forgotten(trex, serve):
    agent = serve({"POST txn": [RESET, OUTAGE]}, is_unix=True)
    unknown = trex.open(agent.address).start("put", "k", "v")
    agent.seen("POST txn", 1)
    unsent = trex.start("put", "k", "v")
    until(lambda: not unsent.events.empty(), 120)
    assert (unknown.expect("failed"), unsent.expect("failed")) == ("outcome_unknown", "unavailable")
    first, *_, last = agent.seen("POST txn")
    assert last.time_s - first.time_s < 60


@pytest.mark.parametrize("retry", [True, False, None])
def test_a_field_decides_on_a_retry_and_words_only_without_it(trex, serve, retry):
    def error(status, code, words):
        if retry is None:
            return refusal(status, code, words)
        return Reply(status, {"error": code, "message": "no" if retry else words, "retry": retry})

    expired = error(403, "forbidden", "your certificate has expired")
    unknown = error(504, "outcome_unknown", REPEAT_IT)
    agent = serve({"GET config": [expired, OK], "POST txn": [unknown, WRITTEN]}, is_unix=True)
    trex.open(agent.address)
    calls = trex.start("ask", "GET", "/v1/config"), trex.start("put", "k", "v")
    assert [each.next()[0] for each in calls] == ["failed" if retry is False else "done"] * 2


def test_a_proxys_own_rejection_is_final(trex, serve):
    routes = "POST txn", "GET config", "GET changes", "GET ring", "PUT locks", "PUT registrations"
    reads = ("get", "k"), ("watch", ""), ("follow", "web")
    calls = ("put", "k", "v"), *reads, ("lock", "job"), ("register", "web")
    for status in (301, 404, 413, 423):
        trex.open(serve({route: [page(status)] for route in routes}).address)
        for call in calls:
            assert trex.error(*call, body={}) == "unexpected_response"


# --- reads ----------------------------------------------------------------------------------------


def test_a_read_moves_on_and_can_be_stale(trex, serve):
    member = {"id": "a", "address": "a:1"}
    good = serve(
        {
            "GET config": [Reply(200, {"value": "", "slot": 3})],
            "GET ring": [Reply(200, {**member, "picks": [member]})],
        }
    )
    bad = serve({"GET config": [page(200)]})
    assert trex.open(NOBODY, bad.address, good.address).do("get", "k", stale=True) == ["", 3]
    assert trex.do("pick", "k", stale=True) == trex.do("pick", "k") == ["a", "a:1"]
    requests = good.seen("GET config")[0], good.seen("GET ring")[0], good.seen("GET ring")[-1]
    assert ["read=stale" in each.path for each in requests] == [True, True, False]


def at(slot, value="", status=200):
    """The reply of a listener that has reached ``slot``."""
    body = {"value": value, "slot": 1} if status == 200 else {"error": value, "message": "no"}
    return Reply(status, body, (("x-trex-slot", str(slot)),))


def levels(listener):
    """The `read` parameter of each read of a key."""
    queries = (parse_qs(each.path.partition("?")[2]) for each in listener.seen("GET config"))
    return [query.get("read", ["local"])[0] for query in queries]


@pytest.mark.parametrize("source", ["write", "lock"])
def test_a_get_has_the_clients_writes_and_all_before_its_locks(trex, serve, source):
    reads = [at(6, "old"), at(6, "not_found", 404), at(7, "new"), at(7, "new"), at(6), at(8, "new")]
    listener = serve({"POST txn": [written_at(7)], "PUT locks": [FOR_LONG], "GET config": reads})
    trex.open(listener.address)
    if source == "write":
        trex.do("put", "k", "new")
    else:
        trex.start("lock", "job").expect("holds")
    assert trex.do("get", "k", stale=True) == ["old", 1]
    assert [trex.do("get", "k") for _ in range(3)] == [["new", 1]] * 3
    assert levels(listener) == ["stale", "local", "linearizable", "local", "local", "linearizable"]


def test_a_get_remembers_no_slot_of_a_read_or_a_renewal(trex, serve):
    routes = {"POST leases": [at(9)], "POST sql": [at(9)], "GET config": [at(9), at(2)]}
    listener = serve(routes)
    trex.open(listener.address).do("get", "k")
    for path in ("/v1/leases/1/renew", "/v1/sql"):
        trex.do("ask", "POST", path)
    trex.do("get", "k")
    assert levels(listener) == ["local", "local"]


def test_in_an_outage_a_get_finds_the_listener_that_has_its_write(trex, serve):
    lagging = serve({"POST txn": [written_at(7)], "GET config": [at(6), at(6, "behind", 503)]})
    other = serve({"GET config": [at(7, "new"), at(6), at(7, "new")]})
    trex.open(lagging.address, other.address).do("put", "k", "new")
    assert trex.do("get", "k") == trex.do("get", "k") == ["new", 1]
    assert levels(lagging) + levels(other) == ["local", "linearizable", "local", *levels(lagging)]


def test_a_get_takes_up_the_lower_slots_of_a_new_cluster(trex, serve):
    listener = serve({"POST txn": [written_at(70)], "GET config": [at(5)] * 3 + [at(4), at(5)]})
    trex.open(listener.address).do("put", "k", "v")
    for _ in range(3):
        trex.do("get", "k")
    assert levels(listener) == ["local", "linearizable", "local", "local", "linearizable"]


def test_an_outage_is_logged_once_and_without_keys(trex, serve):
    """As during an outage of the voters, some requests succeed meanwhile."""
    failing = {"GET config": [RESET], "GET changes": [OUTAGE], "POST txn": [OUTAGE]}
    listener = serve(failing)
    trex.open(listener.address).start("get", "secret")
    listener.seen("GET config", 2)
    for call in (("get", "secret"), ("watch", "secret"), ("put", "secret", "v")):
        trex.do("ask", "GET", "/v1/rings")
        trex.start(*call)
    for route in failing:
        listener.seen(route, 2)
    (line,) = trex.log().splitlines()
    assert listener.address.removeprefix("http://") in line and "secret" not in line


def test_a_body_never_spoils_the_next_request(trex, serve):
    listener = serve({})
    trex.open(listener.address)
    for method in ("GET", "DELETE"):
        for body in (None, {"ü": 1}, None):
            trex.do("ask", method, "/v1/leases/1", body=body)
        requests = listener.seen(f"{method} leases")
        assert [each.body for each in requests] == [None, {"ü": 1}, None]
        assert requests[0].headers["content-length"] is None


def test_a_renewed_certificate_is_taken_up_while_the_old_one_has_expired(trex, tmp_path):
    root = authority("root")
    made = {name: root.issue("localhost") for name in ("server", "old", "new")}
    server, old, new = (each.write(tmp_path / name, root.pem) for name, each in made.items())
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cadata=root.der)
    context.load_cert_chain(server / "node.pem", server / "node.key")
    context.verify_mode, context.verify_flags = ssl.CERT_REQUIRED, ssl.VERIFY_DEFAULT
    (link := tmp_path / "credentials").symlink_to(old)
    expired = refusal(403, "forbidden", "the certificate has expired")
    with scripted({"GET config": [expired]}, tls=context) as listener:
        get = trex.open(listener.address, credentials=link).start("get", "k")
        assert listener.seen("GET config", 1)[0].certificate == made["old"].der
        link.unlink()
        link.symlink_to(new)
        until(lambda: listener.seen("GET config")[-1].certificate == made["new"].der)
        listener.routes["GET config"] = [refusal(403, "forbidden")]
        assert get.expect("failed") == "forbidden"


@pytest.mark.parametrize(
    ("rest", "stays_open"),
    [
        (b": heartbeat\nid: 7\nage: 20.000\n\n", True),
        (b": the voters have not confirmed this slot yet\n\n", True),
        (b'event: change\nid: 8\ndata: {"slot":8,"changes":[]}\n', False),
    ],
    ids=["old", "behind", "cut-short"],
)
def test_a_watch_continues_elsewhere_and_passes_on_a_reset(trex, serve, rest, stays_open):
    def event(name, slot):
        changes = f'[{{"key":"k","new":{{"value":"ü: {slot}"}}}}]'
        return (
            f'event: {name}\nid: {slot}\ndata: {{"slot":{slot},"changes":{changes}}}\n\n'.encode()
        )

    healthy = b"retry: 1000\nid: 5\n\n: heartbeat\nid: 6\nage: 0.100\n\n"
    # A watch that stayed would show this event, and leave only after 20 s of silence.
    rest += event("change", 8) if stays_open else b""
    first = serve(
        {"GET changes": [Reply(200, healthy + event("change", 7) + rest, (), stays_open)]}
    )
    second = serve({"GET changes": [Reply(200, event("reset", 9), stays_open=True)]})
    watch = trex.open(first.address, second.address).start("watch", "", since=5, stale=True)
    assert watch.next() == ("change", [7, {"k": "ü: 7"}])
    assert watch.next() == ("reset", [9, {"k": "ü: 9"}])
    (began,), (resumed,) = first.seen("GET changes"), second.seen("GET changes")
    assert (began.headers["last-event-id"], resumed.headers["last-event-id"]) == ("5", "7")
    assert "read=stale" in resumed.path
    watch.tell("abort")
    watch.expect("done")


def ring_of(slot, *ids, **headers):
    """The reply for a ring whose members are all up."""
    fields = {"state": "up", "serves": True, "weight": 1, "attributes": {"v": "2"}}
    members = [{"id": each, **fields} for each in ids]
    body = {"as_of": slot, "tokens_per_weight": 8, "members": members}
    return Reply(200, body, tuple((name.replace("_", "-"), each) for name, each in headers.items()))


def test_a_ring_picks_through_an_outage_and_is_yielded_after_each_change(trex, serve):
    listener = serve({"GET ring": [ring_of(4, "a"), ring_of(5, "a"), RESET]})
    follow = trex.open(listener.address).start("follow", "web", stale=True)
    assert follow.expect("ring") == [4, {"a": ["up", {"v": "2"}]}]
    queries = [parse_qs(each.path.partition("?")[2]) for each in listener.seen("GET ring", 3)[:3]]
    asked = [query["ring"] + query["read"] + query["after"] for query in queries]
    assert asked == [["web", "stale", after] for after in "045"]
    assert follow.tell("picks", "1", body=["key"]) == [[["a", "", "", True, False]]]
    listener.routes["GET ring"] = [ring_of(6)]
    assert follow.expect("ring") == [6, {}]
    assert follow.tell("picks", "1", body=["key"]) == [[]]
    follow.tell("abort")
    follow.expect("done")


def test_the_clients_age_takes_one_request_and_is_infinite_if_unknown(trex, serve):
    unknown = [RESET, refusal(503, "not_ready", x_trex_age="1.000"), OK]
    replies = [*unknown, ring_of(1, x_trex_age="unconfirmed"), ring_of(1, x_trex_age="300.500")]
    listener = serve({"GET rings": replies})
    trex.open(listener.address)
    *ages, known = (trex.do("age") for _ in replies)
    assert ages == [None] * 4 and 300.5 <= known < 360
    assert len(listener.seen("GET rings")) == len(replies)


def test_a_rings_age_grows_until_a_response_confirms_that_ring(trex, serve):
    listener = serve({"GET ring": [ring_of(4, "a", x_trex_age="unconfirmed"), OUTAGE]})
    follow = trex.open(listener.address).start("follow", "web")
    follow.expect("ring")
    assert follow.tell("age") is None

    def age_after(*replies):
        """The ring's age after the listener has sent ``replies``, and is then away."""
        count = len(listener.seen("GET ring")) + 1  # the next request may still get the old script
        listener.routes["GET ring"] = [OUTAGE] * count + [*replies, OUTAGE]
        listener.seen("GET ring", count + len(replies) + 1)
        return follow.tell("age")

    first = age_after(ring_of(5, "a", x_trex_age="500.000"), ring_of(5, "a", x_trex_age="900.000"))
    assert 500 <= first < 600 and until(lambda: follow.tell("age") > first + 0.01)
    assert age_after(ring_of(6, "a", x_trex_age="0.000")) < 100
    assert age_after(ring_of(7, "b", x_trex_age="unconfirmed")) is None


# --- registrations --------------------------------------------------------------------------------


def test_a_member_waits_for_its_id_and_returns_until_it_is_removed(trex, serve):
    joins = [refusal(409, "exists"), ENDED, OK]
    reports = [ENDED, refusal(409, "not_held"), refusal(404, "not_found")]
    listener = serve({"PUT registrations": joins, "PUT health": reports})
    fields = {"address": "a:1", "ring": "web", "weight": 2, "grace_ms": 5, "attributes": {"a": ""}}
    trex.open(listener.address)
    assert trex.error("register", "web/1", body=fields, ttlMs=HOUR_MS, **QUICKLY) == "not_found"
    assert [each.body for each in listener.seen("PUT registrations")] == [fields] * 5
    assert len(listener.seen("POST leases")) == len(listener.seen("DELETE leases")) == 4


@pytest.mark.parametrize(
    ("health", "is_strict", "error"),
    [
        ("é" * 200_000, False, "é" * 200),
        ("hang", True, "no result within 500 ms"),
        ("no", True, None),
    ],
    ids=["long-error", "hang", "standby"],
)
def test_a_failing_check_is_reported(trex, serve, health, is_strict, error):
    listener = serve({})
    options = {"ttlMs": HOUR_MS, "timeoutMs": 500, "failures": 2, **QUICKLY}
    trex.open(listener.address).start("register", "web", body={"strict": is_strict}, **options)
    listener.seen("PUT health", 1)
    trex.do("health", health)
    failing = {"status": "failing"} | ({"error": error} if error else {})
    assert [each.body for each in listener.seen("PUT health", 2)] == [
        {"status": "passing"},
        failing,
    ]


def test_a_member_is_down_until_its_first_pass(trex, serve):
    listener = serve({})
    trex.open(listener.address).do("health", "broken")
    trex.start("register", "web", body={}, failures=1000)
    assert listener.seen("PUT health", 1)[0].body == {"status": "failing", "error": "broken"}


def test_a_bad_option_fails_before_anything_is_sent(trex):
    for addresses in ((), ("localhost:8270",), ("10.0.0.1:8270",), ("unix:",), ("/run/x.sock",)):
        assert trex.error("open", "", *addresses) == "invalid"
    trex.open(NOBODY)
    for options in (
        *({name: -1} for name in ("ttlMs", "intervalMs", "timeoutMs", "failures", "lingerMs")),
        {"timeoutMs": 5000},
        {"intervalMs": 1000, "ttlMs": 3000},
    ):
        assert trex.error("register", "web", body={}, **options) == "invalid"
    assert trex.error("lock", "job", ttlMs=10) == trex.error("lock", "job", waitMs=-1) == "invalid"
    assert trex.error("put", "k", "v", ephemeral=True) == "invalid"
    assert trex.error("delete", "k", ephemeral=True) == "invalid"
    assert trex.error("put", "k", "v", ifSlot=-1) == trex.error("watch", "", since=-1) == "invalid"
