"""``trex config import --from-etcd``, from a real etcd into a cluster in this process.

Both sides are judged by what their JSON gateways show.
"""

from __future__ import annotations

import asyncio
import hashlib
import itertools
import json
import re
import shlex
import shutil
import signal
import socketserver
import subprocess
import sys
import threading
from contextlib import ExitStack, closing

import anyio.from_thread
import pytest

from tests.add_ons.etcd.here import open_here
from tests.add_ons.etcd.moving.old import PASSWORD, SOON_S, Gateway, old_etcd, serving, twin_etcd
from tests.helpers.command import Ran
from trex_paxos.admin.ports import PortBlock
from trex_paxos.core.access import Grant
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.metadata import commands as limits
from trex_paxos.core.metadata.state import QUOTAS
from trex_paxos.dashboard.local import Child
from trex_paxos.etcd.cli import move
from trex_paxos.etcd.importer import difference, reading, source, target, writing

ALLOW_LOWER = "TREX_CONFIG_IMPORT_ALLOW_LOWER_REVISIONS"

pytestmark = [
    pytest.mark.skipif(not shutil.which("etcd"), reason="etcd is not installed"),
]


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    folder = tmp_path_factory.mktemp("old")
    with old_etcd(folder) as gateway:
        yield gateway, folder


@pytest.fixture
def old(running, monkeypatch):
    """An empty etcd, and etcdctl's variables for it."""
    gateway, folder = running
    gateway.empty()
    for name, file in (("CACERT", "ca.pem"), ("CERT", "client.pem"), ("KEY", "client.key")):
        monkeypatch.setenv(f"ETCDCTL_{name}", str(folder / file))
    monkeypatch.setenv("ETCDCTL_USER", f"root:{PASSWORD}")
    monkeypatch.setenv("TREX_DEADLINE", str(SOON_S))
    return gateway


@pytest.fixture
def new(monkeypatch):
    """The endpoint of a new cluster, which TREX_CONFIG names."""
    with (
        anyio.from_thread.start_blocking_portal() as portal,
        portal.wrap_async_context_manager(open_here()) as here,
    ):
        monkeypatch.setenv("TREX_CONFIG", str(here.cluster.config_path))
        monkeypatch.setenv("TREX_CREDENTIALS", str(here.cluster.credentials()))
        monkeypatch.setenv(ALLOW_LOWER, "1")
        with closing(Gateway(f"http://{portal.call(here.serve)}")) as gateway:
            gateway.here = here
            try:
                yield gateway
            finally:
                portal.call(here._stack.aclose)


@pytest.fixture
def twins(tmp_path):
    """Two new etcds with the same cluster id."""
    with closing(PortBlock()) as block, ExitStack() as stack:
        urls = [stack.enter_context(twin_etcd(tmp_path, block, number)) for number in (1, 2)]
        both = [stack.enter_context(closing(Gateway(url))) for url in urls]
        assert len({each.call("kv/range", key=b"a")["header"]["cluster_id"] for each in both}) == 1
        yield both


def imported(old, *options):
    return Ran("config", "import", "--from-etcd", old.url, *options)


def moved(old, new, *options):
    """Import, and judge it. Returns the counts of its writes that are not 0."""
    [row] = imported(old, "--json", *options).rows
    assert new.held() == old.held() and new.leases() == old.leases()
    return {name: row[name] for name in difference.EtcdDifference._fields if row[name]}


def once_before(monkeypatch, owner, name, action, call=1):
    """Run ``action`` before that call of a coroutine function, while the import's loop goes on."""
    function, calls = getattr(owner, name), itertools.count(1)

    async def late(*arguments):
        if next(calls) == call:
            await asyncio.to_thread(action)
        return await function(*arguments)

    monkeypatch.setattr(owner, name, late)


def queue(old, *leases):
    """Join the lock "job" with these leases, as etcd's clients do."""
    for lease in leases:
        old.put(b"job/%x" % old.grant(lease=lease), b"", lease)


# --- what is copied -----------------------------------------------------------------------------


def test_it_copies_all_keys_and_leases_and_then_only_the_difference(old, new):
    lease, ending = old.grant(700), old.grant(800)
    old.grant(900, -5)  # without keys
    for key in (b"z", b"\xff\xfe", b"\0", "é".encode(), b"k" * 1024, b"gone", b"again", b"last"):
        old.put(key, key)
    old.put(b"empty", b"")
    old.put(b"\xff" * 1024, b"\xff" * reading.VALUE_BYTES_MAX)
    old.put(b"leased", lease=lease)
    old.put(b"ending", lease=ending)
    before = old.revision(), new.revision()

    ran = imported(old, "--dry-run", "--json")
    assert ran.code == 1 and json.loads(ran.out)[0]["created"] == 12
    assert new.revision() == before[1] and not new.leases()
    assert moved(old, new) == {"created": 12, "granted": 3}
    assert new.order() == old.order() and old.revision() == before[0]
    written = new.rows()
    assert moved(old, new) == {} and new.rows() == written
    revision = new.revision()
    assert moved(old, new, "--dry-run") == {} and new.revision() == revision

    old.put(b"z", b"changed")
    old.delete(b"gone")
    old.delete(b"again")
    old.put(b"again", b"again")
    old.put(b"added")
    old.call("lease/revoke", ID=ending)
    assert moved(old, new) == {"deleted": 3, "revoked": 1, "changed": 1, "created": 2}
    assert new.order() == old.order()


def test_many_keys_share_revisions_but_never_those_of_a_lock(old, new):
    old.put_all([b"z/%d" % at for at in range(2500)])
    queue(old, 0x900, 0x800, 0x700)
    old.put_all([b"a/%d" % at for at in range(300)])
    queue(old, 0x600)
    moved(old, new)
    assert [len(each) for each in new.order()] == [2047, 453, 1, 1, 1, 300, 1]
    assert new.order(b"job/") == old.order(b"job/")


def test_the_holder_keeps_its_lock_and_the_waiters_their_places(old, new):
    queue(old, 0x900, 0x800, 0x700)
    moved(old, new)
    old.delete(b"job/900")  # it unlocks, and waits again
    old.put(b"job/900", b"", 0x900)
    assert moved(old, new) == {"deleted": 1, "created": 1}
    assert new.order() == [{b"job/800"}, {b"job/700"}, {b"job/900"}]
    for lease in (0x800, 0x700, 0x900):
        assert new.call("lease/keepalive", ID=lease)["result"]["TTL"] == "600"
        new.call("lock/lock", name=b"job", lease=lease)  # it would wait for an older key
        new.call("lease/revoke", ID=lease)


def test_keys_that_shared_a_revision_are_parted_when_they_get_leases(old, new, monkeypatch):
    monkeypatch.setattr(writing, "SINGLY_KEYS_MAX", 0)
    old.put(b"job/b")
    old.put(b"job/a")
    moved(old, new)
    assert new.order() == [{b"job/a", b"job/b"}]
    old.put(b"job/b", lease=old.grant())
    old.put(b"job/a", lease=old.grant())
    moved(old, new)
    assert new.order() == old.order()


def test_a_lease_that_ran_out_between_two_runs_comes_back_in_its_place(old, new):
    queue(old, 0x900, 0x800)
    old.put(b"younger")
    moved(old, new)
    new.call("lease/revoke", ID=0x900)
    assert moved(old, new) == {"deleted": 1, "granted": 1, "created": 2}
    assert new.order(b"job/") == old.order(b"job/")


def test_a_lease_that_was_granted_again_gets_its_new_time(old, new):
    queue(old, 0x900)
    moved(old, new)
    old.call("lease/revoke", ID=0x900)
    old.put(b"job/900", b"", old.grant(77, 0x900))
    moved(old, new)


def test_leases_last_through_a_long_copy_and_a_dead_holders_lock_ends(old, new, monkeypatch):
    queue(old, 0x900)
    read = reading.EtcdCopy.read

    async def with_a_short_lease(copy, *arguments):
        await read(copy, *arguments)
        copy.leases[0x900] = 2  # a real one might end in etcd on a busy machine

    def outlast_a_longer_lease():
        new.put(b"clock/1", lease=new.grant(3))
        new.call("lock/lock", name=b"clock", lease=(waiter := new.grant()))
        new.call("lease/revoke", ID=waiter)

    monkeypatch.setattr(reading.EtcdCopy, "read", with_a_short_lease)
    once_before(monkeypatch, reading, "changes_since", outlast_a_longer_lease)
    ran = imported(old)
    assert ran.code == 0 and "the shortest ends in 2 s" in ran.err, ran.err
    new.call("lock/lock", name=b"job", lease=new.grant())
    assert b"job/900" not in new.held()


def test_a_page_that_is_too_long_is_read_in_smaller_ones(old, new, monkeypatch):
    monkeypatch.setattr(source, "ANSWER_BYTES_MAX", 20_000)
    old.put_all([b"a/%d" % at for at in range(40)])
    old.put_all([b"b/%d" % at for at in range(20)], bytes(5000))
    moved(old, new)
    old.put(b"c", bytes(20_000))
    ran = imported(old)
    assert ran.code == 1 and "far above the limit" in ran.err


def test_pages_stay_small_where_large_values_follow_small_ones(old, new, monkeypatch):
    monkeypatch.setattr(reading, "PAGE_BYTES", 10_000)
    monkeypatch.setattr(reading, "RECENT_KEYS", 20)
    for prefix in (b"a/", b"a\xff", b"\xff\xff"):
        old.put_all([prefix + b"%d" % at for at in range(150)])
    old.put_all([b"a0", b"b"])  # each is the end of a prefix
    old.put_all([b"b/%d" % at for at in range(60)], bytes(4000))
    call, sizes, counts = source.EtcdSource.call, [], []

    async def measured(etcd, path, request, kind):
        answer = await call(etcd, path, request, kind)
        if "limit" in request:
            sizes.append(sum(len(each.value) for each in answer.kvs))
            counts.append(answer.count)
        return answer

    monkeypatch.setattr(source.EtcdSource, "call", measured)
    assert moved(old, new) == {"created": 512}
    *others, largest = sorted(sizes)
    assert largest <= 16 * 4000 and max(others) <= 10_000
    assert counts[4] < 150  # etcd does not walk all later keys for each page


# --- never 0 unless both sides are equal ----------------------------------------------------------


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (lambda old: old.put(b"heart\x1bbeat"), "by writes to 'heart\\x1bbeat'"),
        (lambda old: old.delete(b"a"), "by writes to 'a'"),
        (lambda old: old.grant(lease=0xABC), "leases have begun or ended there, such as abc"),
    ],
    ids=["put", "delete", "grant"],
)
def test_it_names_what_still_writes(old, new, monkeypatch, change, words):
    old.put(b"a")
    once_before(monkeypatch, writing, "write", lambda: change(old))
    ran = imported(old)
    assert ran.code == 1 and words in ran.err and "equal" not in ran.err, ran.err
    assert new.held() == {b"a": (b"v", 0)}
    moved(old, new)


def test_it_copies_one_revision_and_a_compaction_costs_a_repeat(old, new, monkeypatch):
    old.put_all([b"a/%d" % at for at in range(20)])
    before = old.held()
    with monkeypatch.context() as patch:
        once_before(patch, source.EtcdSource, "call", lambda: old.put(b"z"), call=4)
        assert imported(old).code == 1 and new.held() == before

    def compact():
        old.put(b"y")
        old.call("kv/compaction", revision=old.revision())

    once_before(monkeypatch, source.EtcdSource, "call", compact, call=4)
    ran = imported(old)
    assert ran.code == 1 and "compacted during the copy" in ran.err and new.held() == before
    moved(old, new)


def test_it_compares_after_it_has_written(old, new, monkeypatch):
    old.put(b"a")
    once_before(monkeypatch, target.EtcdTarget, "read", lambda: new.put(b"a", b"theirs"), call=2)
    ran = imported(old)
    assert ran.code == 1 and ran.out.startswith("'a' is in the cluster")


def test_a_lease_that_ends_after_the_comparison_is_noticed(old, new, monkeypatch):
    queue(old, 0x900)
    once_before(monkeypatch, reading, "changes_since", lambda: new.call("lease/revoke", ID=0x900))
    ran = imported(old)
    assert ran.code == 1 and "A lease has run out" in ran.err


def test_another_import_that_writes_after_the_comparison_is_noticed(old, new, monkeypatch):
    def another_run():
        old.put(b"b")
        command = sys.executable, "-m", "trex_paxos.dashboard.cli", "config", "import"
        subprocess.run([*command, "--from-etcd", old.url], check=True, timeout=4 * SOON_S)

    old.put(b"a")
    once_before(monkeypatch, target.EtcdTarget, "note_equal", another_run)
    ran = imported(old)
    assert ran.code == 1 and "Another import has written" in ran.err, ran.err
    moved(old, new)


def test_a_key_on_an_unknown_lease_is_not_left_out_silently(old, new, monkeypatch):
    async def none(_):
        return set()

    queue(old, 0x900)
    monkeypatch.setattr(reading, "_lease_ids", none)
    ran = imported(old)
    assert ran.code == 1 and "'job/900'" in ran.err and not new.held()


def test_its_own_endpoint_is_no_source(old, new):
    new.put(b"a")
    ran = imported(new)
    assert ran.code == 1 and "endpoint of this cluster itself" in ran.err and not old.held()


@pytest.mark.usefixtures("old")
def test_an_endpoint_that_hides_keys_is_no_source(new, monkeypatch):
    path = "/etcdserverpb.Maintenance/Status"
    status, grant = new.here.handlers[path], Grant("app", "reader", read_prefixes=("app/",))

    async def limited(request, caller):
        return await status(request, caller._replace(grant=grant))

    monkeypatch.setattr(move, "id_of", lambda _: 0)  # as if it were of another cluster
    monkeypatch.setitem(new.here.handlers, path, limited)
    ran = imported(new)
    assert ran.code == 1 and "shows only some of its keys" in ran.err, ran.err


def test_each_refusal_of_etcd_says_what_to_do(old, new, running, monkeypatch):
    folder = running[1]
    old.put(b"app/a")
    named = "--cert", str(folder / "named.pem"), "--key", str(folder / "named.key")
    for options, words in [
        (("--user", "app", "--password", PASSWORD), "--user that may read every key"),
        (("--user", "root:wrong"), "Check --user and its password"),
        (("--user", ""), "Give --user root"),
        (named, "without a common name"),
        (("--cacert", str(folder / "client.pem")), "is not trusted"),
        (("--cacert", str(folder / "absent")), "cannot be read"),
        (("--key", str(folder / "named.key")), "cannot be read"),
        (("--credentials", str(new.here.cluster.credentials("listener"))), "Give an admin's"),
        (("--from-etcd", old.url.replace("https", "http")), "https"),
        (("--from-etcd", old.url.replace("//", "//root:secret@")), "one member"),
    ]:
        ran = imported(old, *options)
        assert ran.code == 1 and words in ran.err.lower() + ran.err, ran.err
        assert "secret" not in ran.err
    assert imported(old, "--dry-run", "--user", "root:wrong").code == 2
    assert imported(old, "--user", "root").code == 2 and not new.held()
    monkeypatch.delenv("ETCDCTL_CACERT")
    moved(old, new, "--insecure-skip-tls-verify", "--from-etcd", old.url.removeprefix("https://"))


@pytest.mark.usefixtures("old", "new")
def test_the_advice_for_a_certificate_only_for_servers_leads_on(running):
    def import_with(name):
        tls = f"--cert-file={name}.pem", f"--key-file={name}.key", "--trusted-ca-file=ca.pem"
        with (
            closing(PortBlock()) as block,
            twin_etcd(running[1], block, 1, *tls, "--client-cert-auth") as url,
        ):
            return Ran("config", "import", "--from-etcd", url, "--user", "")

    ran = import_with("only-server")
    assert ran.code == 1 and "valid for clients too" in ran.err, ran.err
    assert import_with("server").code == 0


def test_the_advice_at_a_grpc_proxy_leads_on(twins, new, tmp_path):
    member = twins[0]
    member.put(b"a")
    with closing(PortBlock()) as block:
        address = f"127.0.0.1:{block.ports[0]}"
        options = f"--endpoints={member.url}", f"--listen-addr={address}"
        with serving(tmp_path, address, "grpc-proxy", "start", *options):
            ran = Ran("config", "import", "--from-etcd", f"http://{address}")
    assert ran.code == 1 and "not that of a gRPC proxy" in ran.err, ran.err
    moved(member, new)


@pytest.mark.usefixtures("new")
@pytest.mark.parametrize("answer", [b"", b"\0\0\0\4\0\0\0\0\0"], ids=["nothing", "settings"])
def test_a_port_only_for_grpc_is_told_from_the_gateways(answer):
    class OnlyGrpc(socketserver.BaseRequestHandler):  # Debian's etcd is too old for such a port
        def handle(self):
            self.request.recv(4096)
            self.request.sendall(answer)

    with socketserver.TCPServer(("127.0.0.1", 0), OnlyGrpc) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            ran = Ran("config", "import", "--from-etcd", f"127.0.0.1:{server.server_address[1]}")
        finally:
            server.shutdown()
    assert ran.code == 1 and "--listen-client-http-urls" in ran.err, ran.err


# --- what does not fit ----------------------------------------------------------------------------


def test_all_that_does_not_fit_is_listed_before_any_write(old, new, monkeypatch):
    monkeypatch.setattr(limits, "MORE_LEASE_KEYS_MAX", 2)
    old.put(b"fits")
    own = [b"ring-fetched/a", b"ring-plans/a", b"ring/a", b"trex/bytes/ff", b"trex/\xff"]
    old.put_all([*own, b"k" * 1025])
    old.put(b"large", bytes(reading.VALUE_BYTES_MAX + 1))
    old.put_all([b"a", b"b", b"c"], lease=old.grant(lease=0xABC))
    before = new.revision()
    dry, real = imported(old, "--dry-run"), imported(old, "--json")
    assert (dry.code, real.code) == (2, 1) and "8 things are in the way" in real.err
    listed = [each["what"] for each in json.loads(real.out)]
    assert listed == [
        f"'{'k' * 200}'...",
        "'large'",
        *(repr(key)[1:] for key in own),
        "lease abc",
    ]
    assert [*map(str.startswith, dry.out.splitlines(), listed, strict=False)] == [True] * 8
    assert new.revision() == before and not new.leases()


def test_the_clusters_level_decides_how_many_keys_a_lease_may_have(old, new, monkeypatch):
    monkeypatch.setattr(limits, "LEASE_KEYS_MAX", 2)
    old.put_all([b"a", b"b", b"c"], lease=old.grant())
    with monkeypatch.context() as lower:
        lower.setattr(limits, "PARTITIONS_LEVEL", LEVEL + 1)
        assert "has 3 keys, and the limit is 2" in imported(old).out
    assert moved(old, new) == {"created": 3, "granted": 1}


def test_prune_leaves_groups_of_partitions_alone(old, new):
    old.put(b"a")
    group = {b"partitions/g/group": b'{"count":1,"created_ms":0}', b"partitions/g/owners/0": b"{}"}
    for key, value in {**group, b"partitions/mine/owners/0": b"v"}.items():
        new.put(key, value)
    assert imported(old, "--prune").code == 0
    assert new.held().keys() == {b"a", *group}


@pytest.mark.parametrize(("name", "limit"), [("keys", 5), ("leases", 1), ("bytes", 30_000)])
def test_a_quota_counts_what_the_cluster_holds_already(old, new, monkeypatch, name, limit):
    quotas = [each._replace(limit=limit) if each.name == name else each for each in QUOTAS]
    monkeypatch.setattr(difference, "QUOTAS", quotas)
    old.put_all([b"a", b"b", b"c"], bytes(3000), old.grant())
    assert imported(old, "--dry-run").code == 1
    new.put(b"other", bytes(9000), new.grant())
    ran = imported(old, "--keep-others")
    assert ran.code == 1 and f" {name}, and the limit is {limit}" in ran.out
    assert [*new.held()] == [b"other"]


def test_a_source_above_the_quota_is_still_checked_to_its_end(old, new, monkeypatch):
    quotas = [each._replace(limit=10) if each.name == "keys" else each for each in QUOTAS]
    monkeypatch.setattr(difference, "QUOTAS", quotas)
    monkeypatch.setattr(limits, "CONFIG_KEYS_MAX", 10)
    old.put_all([*(b"a/%d" % at for at in range(30)), b"trex/last"])
    ran = imported(old)
    assert ran.code == 1 and "'trex/last'" in ran.out and "would need 31 keys" in ran.out
    assert not new.held()


# --- a cluster that is not empty ------------------------------------------------------------------


def test_keys_of_others_stay_unless_it_is_asked(old, new):
    old.put(b"both", b"old")
    new.put(b"both", b"theirs")
    new.put(b"other")
    before = new.rows()
    for options, listed in [
        ((), ["'both'", "'other'"]),
        (("--overwrite",), ["'other'"]),
        (("--prune",), ["'both'"]),
        (("--keep-others",), ["'both'"]),
    ]:
        ran = imported(old, *options)
        assert ran.code == 1 and [line.split()[0] for line in ran.out.splitlines()] == listed
        assert new.rows() == before
    ran = imported(old, "--overwrite", "--keep-others")
    assert ran.code == 0 and "the cluster has 1 other key" in ran.err
    assert new.held() == {b"both": (b"old", 0), b"other": (b"v", 0)}
    assert moved(old, new, "--prune") == {"deleted": 1}


def test_a_key_that_another_has_written_again_is_no_longer_its_own(old, new):
    old.put_all([b"deleted", b"changed"])
    moved(old, new)
    new.put_all([b"deleted", b"changed"])  # with the same value
    old.delete(b"deleted")
    old.put(b"changed", b"new")
    before = new.rows()
    ran = imported(old)
    assert ran.code == 1 and len(ran.out.splitlines()) == 2 and new.rows() == before


def test_a_key_that_another_writes_during_the_copy_stays(old, new, monkeypatch):
    old.put(b"a")
    once_before(monkeypatch, writing, "write", lambda: new.put(b"a", b"theirs"))
    assert imported(old).code == 1 and new.held()[b"a"] == (b"theirs", 0)


def test_no_key_of_another_ends_with_a_lease(old, new, monkeypatch):
    queue(old, 0x900)
    moved(old, new)
    old.call("lease/revoke", ID=0x900)
    once_before(monkeypatch, writing, "write", lambda: new.put(b"theirs", lease=0x900))
    ran = imported(old, "--keep-others")
    assert ran.code == 1 and "on a lease that has ended" in ran.out and b"theirs" in new.held()
    moved(old, new, "--prune")


def runs_out(old, monkeypatch, lease):
    """End the lease in etcd, and let the import believe that its time has passed."""
    old.call("lease/revoke", ID=lease)
    monkeypatch.setattr(target, "now_s", lambda: reading.now_s() + 1000)


def test_after_the_move_it_ends_no_lease_that_may_be_held_here(old, new, monkeypatch):
    queue(old, 0x900)
    moved(old, new)
    moved(old, new)
    runs_out(old, monkeypatch, 0x900)
    for _ in range(2):
        ran = imported(old)
        assert ran.code == 1 and ran.out.startswith("lease 900 has ended in etcd, but its holder")
        assert "do not import again" in ran.err and b"job/900" in new.held()
    assert moved(old, new, "--overwrite") == {"deleted": 1, "revoked": 1}


@pytest.mark.parametrize("is_renewed", [False, True])
def test_it_waits_to_see_whether_a_short_lease_is_renewed(old, new, monkeypatch, is_renewed):
    queue(old, 0x900)
    moved(old, new)
    runs_out(old, monkeypatch, 0x900)
    left_ms, asked = target.lease_left_ms, itertools.count()

    async def nearly_over(*arguments):
        if next(asked) == 0:
            return 1
        if not is_renewed:
            await asyncio.to_thread(new.call, "lease/revoke", ID=0x900)
        return await left_ms(*arguments)

    monkeypatch.setattr(target, "lease_left_ms", nearly_over)
    monkeypatch.setattr(target, "LEASE_LATE_MS", 0)
    assert (imported(old).code, b"job/900" in new.held()) == (int(is_renewed), is_renewed)


def test_after_the_move_it_brings_back_no_deleted_key(old, new):
    queue(old, 0x900)
    old.put(b"task")
    moved(old, new)
    new.delete(b"job/900")
    new.delete(b"task")
    old.put(b"never copied")
    ran = imported(old)
    listed = [line.partition(" was deleted")[0] for line in ran.out.splitlines()]
    assert ran.code == 1 and listed == ["'job/900'", "'task'"] and not new.held()
    moved(old, new, "--overwrite")


def test_a_lease_of_another_with_the_same_id_stays(old, new):
    queue(old, 0x900)
    new.grant(lease=0x900)
    ran = imported(old, "--overwrite", "--prune")
    assert ran.code == 1 and ran.out.startswith("lease 900 exists") and not new.held()
    [advice] = re.findall("`trex (lease revoke .*?)`", ran.err)
    assert Ran(*advice.split()).code == 0
    moved(old, new)


def test_an_etcd_that_has_gone_back_deletes_nothing(old, new, monkeypatch):
    old.put(b"a")
    before = old.revision()
    old.put(b"b")
    moved(old, new)
    newest = reading.newest

    async def restored(asked):
        header, _ = await newest(asked)
        return reading.EtcdHeader(before, header.cluster_id), 1

    monkeypatch.setattr(reading, "newest", restored)
    ran = imported(old)
    assert ran.code == 1 and "an earlier import read" in ran.out and b"b" in new.held()
    assert imported(old, "--overwrite").code == 0 and [*new.held()] == [b"a"]


# --- two etcds with one cluster id ----------------------------------------------------------------


def import_as_released(old, monkeypatch):
    """Leave a record as 0.3.0 wrote it."""
    cluster_id = old.call("kv/range", key=b"a")["header"]["cluster_id"]
    name = hashlib.sha256(f"etcd {cluster_id}".encode()).hexdigest()[:16]
    fields = "revision", "steps", "leases", "run_out_s", "has_finished", "equal_revision"
    put = target.do.put

    def released(key, value):
        assert key == f"trex/etcd-import/{name}"
        return put(key, json.dumps({each: json.loads(value)[each] for each in fields}).encode())

    with monkeypatch.context() as patch:
        patch.setattr(target.do, "put", released)
        assert imported(old).code == 0


def compact(old):
    old.call("kv/compaction", revision=old.revision())


@pytest.mark.parametrize("record", ["today", "released"])
@pytest.mark.parametrize("kind", ["quieter", "busier", "compacted"])
def test_a_second_etcd_with_the_same_cluster_id_deletes_nothing(
    twins, new, monkeypatch, kind, record
):
    shop, billing = twins
    for each in twins:
        each.put(b"version")
    shop.put(b"shop/1")
    shop.put(b"shop/2")
    queue(shop, 0x900)
    for _ in range(1 if kind == "quieter" else 6):
        billing.put(b"billing/1")
    if kind == "compacted":
        compact(billing)
    if record == "released":
        import_as_released(shop, monkeypatch)
    else:
        moved(shop, new)

    ran = imported(billing, "--overwrite")
    assert ran.code == 1 and "counts as another" in ran.err and new.held() == shop.held()
    assert imported(billing, "--keep-others", "--overwrite").code == 0
    assert new.held() == shop.held() | billing.held() and new.leases() == shop.leases()

    shop.delete(b"shop/1")
    billing.put(b"billing/1", b"changed")
    for each in twins:  # each goes on with its own record
        assert imported(each, "--keep-others").code == 0
    assert new.held() == shop.held() | billing.held()


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_second_etcd_with_the_same_names_replaces_nothing(twins, new, is_compacted):
    first, second = twins
    first.put(b"config", b"first")
    second.put(b"config", b"second")
    second.put(b"config", b"second")
    if is_compacted:
        compact(second)
    moved(first, new)
    assert imported(second, "--keep-others").code == 1 and new.held() == first.held()
    moved(second, new, "--overwrite", "--prune")


@pytest.mark.parametrize("record", ["today", "released"])
def test_it_knows_its_etcd_after_a_compaction(old, new, monkeypatch, record):
    old.put_all([b"same", b"changed", b"deleted"])
    if record == "released":
        import_as_released(old, monkeypatch)
    else:
        moved(old, new)
    old.put(b"changed", b"new")
    old.delete(b"deleted")
    compact(old)
    assert moved(old, new) == {"changed": 1, "deleted": 1}


# --- interruptions --------------------------------------------------------------------------------

KILLED = """
import itertools, os, signal
from trex_paxos.cli.__main__ import app
from trex_paxos.etcd.importer import target

write, calls = target.EtcdTarget.write, itertools.count(1)
target.MARK_SLOTS_MAX = 3

async def last(*arguments):
    await write(*arguments)
    if next(calls) == 5:
        os.kill(os.getpid(), signal.{})

target.EtcdTarget.write = last
app()
"""


@pytest.mark.parametrize(("name", "code"), [("SIGKILL", -signal.SIGKILL), ("SIGINT", 130)])
def test_a_run_after_a_kill_knows_what_was_written(old, new, name, code):
    queue(old, 0x900)
    for key in b"hgfedcba":
        old.put(bytes([key]))
    command = sys.executable, "-c", KILLED.format(name), "config", "import", "--from-etcd", old.url
    ran = subprocess.run(command, capture_output=True, text=True, timeout=4 * SOON_S)
    assert ran.returncode == code, ran.stderr
    assert name == "SIGKILL" or "Run the same command again to finish" in ran.stderr
    assert b"e" in new.held() and b"a" not in new.held()
    old.call("lease/revoke", ID=0x900)
    old.put(b"h", b"its slot is in the record")
    old.put(b"f", b"its slot is in the mark")
    old.delete(b"e")  # its slot is that of the mark
    moved(old, new)
    assert new.order() == old.order()


def test_two_runs_at_once_lose_nothing(old, new, monkeypatch):
    def whole_run():
        command = sys.executable, "-m", "trex_paxos.dashboard.cli", "config", "import"
        subprocess.run([*command, "--from-etcd", old.url], check=True, timeout=4 * SOON_S)

    old.put(b"a")
    old.put(b"b")
    once_before(monkeypatch, writing, "write", whole_run)
    moved(old, new)
    old.empty()
    assert moved(old, new) == {"deleted": 2}


# --- revisions ------------------------------------------------------------------------------------


def test_only_the_first_import_needs_the_permission_for_lower_revisions(old, new, monkeypatch):
    monkeypatch.delenv(ALLOW_LOWER)
    for _ in range(30):
        old.put(b"a")
    before = new.revision()
    for options, code in ((["--dry-run"], move.USAGE), ([], move.REFUSED)):
        ran = imported(old, *options)
        assert ran.code == code and "--allow-lower-revisions" in ran.err, ran.err
    assert new.revision() == before and not new.held()
    assert moved(old, new, "--allow-lower-revisions") == {"created": 1}
    old.put(b"b")
    assert moved(old, new) == {"created": 1}


@pytest.mark.usefixtures("new")
def test_the_advised_cluster_has_no_lower_revisions(old, monkeypatch, tmp_path):
    monkeypatch.delenv(ALLOW_LOWER)
    for _ in range(30):
        old.put(b"a")
    ran = imported(old)
    assert "revisions would go down" in ran.out
    monkeypatch.chdir(tmp_path)
    for advice in re.findall("`trex (.*?)`", ran.err):
        assert (step := Ran(*shlex.split(advice))).code == 0, step.err
    monkeypatch.setenv("TREX_CONFIG", str(tmp_path / "new/cluster.toml"))
    monkeypatch.delenv("TREX_CREDENTIALS")
    with ExitStack() as stack:
        for voter in "123":
            command = sys.executable, "-m", "trex_paxos.voters", "run", "--id", voter
            stack.callback(Child(voter, command, tmp_path / f"{voter}.log", {}).kill)
        ran = imported(old)
        assert ran.code == 0 and "Warning" not in ran.err, ran.err
        assert Ran("config", "get", "a", "--json").rows[0]["slot"] > old.revision()
