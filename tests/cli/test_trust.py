"""``trex cert trust``, ``rules`` and ``shut-out`` at a real cluster."""

from __future__ import annotations

import itertools
import re
import shlex
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from msgspec.structs import replace

from tests.admin.restoring import PATIENT
from tests.helpers.command import Ran, trex
from tests.helpers.company import Issued, certificate
from tests.helpers.damage import as_before_the_check
from tests.helpers.outside import DAY_S, authority, mark_of
from tests.helpers.waiting import SOON_S, until
from trex_paxos import connect_blocking, open_listener_blocking
from trex_paxos.admin import trust
from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.access.outside import parse_rule, rule_text
from trex_paxos.core.access.outside_certificates import certificates_of
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.machine import OWN_MACHINE
from trex_paxos.core.request_errors import TrexError, Unavailable
from trex_paxos.core.wire.messages import ListenerReport

WEB = ("--match", "*.web.example.com", "--role", "writer", "--follow", "--prefix", "web/{name}/")


def cert(*words: object) -> Ran:
    return Ran("cert", *map(str, words))


@pytest.fixture
def ca(tmp_path):
    """A file with the certificate of a company's authority, and with its private key."""
    return Issued("company").write(tmp_path / "company.pem")


@pytest.fixture
def patient_for_voters(monkeypatch):
    """A busy machine may need longer to confirm a change than the commands wait."""
    monkeypatch.setattr("trex_paxos.cli.commands.trust.APPLIED_S", SOON_S)


@pytest.mark.usefixtures("patient_for_voters")
def test_a_rule_is_made_listed_given_another_bundle_and_removed(trex_cluster, ca, tmp_path):
    assert cert("trust", "fleet", "--ca", ca, *WEB).code == 0
    stored = trex_cluster.client().get("trex/trust/fleet").value
    assert "BEGIN CERTIFICATE" in stored and "PRIVATE" not in stored
    (before,) = cert("rules", "--json").rows
    assert (before["state"], before["prefixes"], before["follows"]) == ("on", "web/{name}/", True)
    changed = cert("trust", "fleet", "--ca", Issued("next").write(tmp_path / "next.pem"))
    assert changed.code == 0 and "has lost the authority 'CN=company'" in changed.err
    (after,) = cert("rules", "--json").rows
    assert [each["subject"] for each in after["authorities"]] == ["CN=next"]
    assert all(key.isidentifier() for key in (*after, *after["authorities"][0]))
    assert after | {"authorities": None} == before | {"authorities": None}
    assert cert("shut-out", "fleet/Web-1.web.example.com").code == 0
    assert "CN=next until" in cert("rules").out and "web-1.web.example.com" in cert("rules").out
    assert cert("shut-out", "web-1.web.example.com", "--undo").code == 0
    removed = cert("trust", "fleet", "--remove")
    assert removed.code == 0 and "keys rotate" in removed.err and "confirmed" not in removed.err
    assert "this rule may still get requests" in removed.err
    assert not trex_cluster.client().list("trex/trust/")
    assert cert("trust", "fleet", "--remove").code == 1


@pytest.mark.usefixtures("patient_for_voters")
def test_a_stored_mark_is_ignored_and_can_be_deleted_or_replaced(trex_cluster, ca, monkeypatch):
    monkeypatch.setattr("trex_paxos.cli.commands.trust.RULES_MAX", 1)
    client = trex_cluster.client()
    assert cert("trust", "fleet", "--ca", ca, *WEB).code == 0
    mark = rule_text(mark_of(parse_rule(client.get("trex/trust/fleet").value)))
    for name in ("fleet", "gone"):
        client.put(f"trex/trust/{name}", mark)
    for words in (["--confirm"], ["--ca", ca]):
        refused = cert("trust", "fleet", *words)
        assert refused.code == 1 and "no readable rule" in refused.err
    assert cert("rules", "--json").rows == []
    assert cert("trust", "fleet", "--ca", ca, *WEB, "--json").rows[0]["state"] == "on"
    assert "at most 1" in cert("trust", "gone", "--ca", ca, *WEB).err
    assert cert("trust", "gone", "--remove").code == 0
    assert [each.key for each in client.list("trex/trust/")] == ["trex/trust/fleet"]


@pytest.mark.usefixtures("patient_for_voters")
def test_a_removal_needs_force_while_an_older_listener_has_no_users(trex_cluster, ca, monkeypatch):
    older = partial(ListenerReport, overrides_rule=False)
    monkeypatch.setattr("trex_paxos.listeners.reports.ListenerReport", older)
    trex_cluster.listener(name="old")
    until(lambda: "old" in Ran("listeners").out.split())
    assert cert("trust", "fleet", "--ca", ca, *WEB).code == 0
    for more in ([], ["--force", "--fail-on-warning"]):
        refused = cert("trust", "fleet", "--remove", *more)
        assert refused.code == 1 and "Restart 'old' with --users" in refused.err
        assert [row["rule"] for row in cert("rules", "--json").rows] == ["fleet"]
    forced = cert("trust", "fleet", "--remove", "--force")
    assert forced.code == 0 and "Warning: at an older listener" in forced.err
    assert cert("rules", "--json").rows == []


@pytest.mark.usefixtures("patient_for_voters")
def test_a_rule_and_a_shut_out_hold_when_their_commands_return(trex_cluster, tmp_path):
    company, bundle = authority("company"), tmp_path / "company.pem"
    bundle.write_bytes(company.pem)
    own = (trex_cluster.credentials() / "ca.pem").read_bytes()
    folder = company.issue("a.web.example.com").write(tmp_path / "machine", own)
    assert cert("trust", "fleet", "--ca", bundle, *WEB).code == 0
    with connect_blocking(credentials=folder) as machine:
        assert Ran("status", "--credentials", str(folder)).code == 0  # it tries only once
        machine.put("web/a/key", "before")
        assert cert("shut-out", "a.web.example.com").code == 0
        with pytest.raises(TrexError):  # which one depends on when the client sees the close
            machine.put("web/a/key", "after")
    assert trex_cluster.client().get("web/a/key").value == "before"


def test_the_members_of_a_shut_out_name_are_named_until_they_are_removed(trex_cluster, ca):
    assert cert("trust", "fleet", "--ca", ca, *WEB, "--prefix", "shared/").code == 0
    client, healthy = trex_cluster.client(), {"web/a1/app", "web/b/app", "shared/app"}
    assert Ran("ring", "create", "web", "--prefix", "web/").code == 0
    for member in (*healthy, "web/a/app", "web/a/it's; odd"):
        client.join(member)
    for advice in re.findall(r"`trex (members .*)`", cert("shut-out", "a.web.example.com").err):
        assert Ran(*shlex.split(advice)).code == 0
    assert {member.id for member in client.members()} == healthy
    assert "members leave" not in cert("shut-out", "a.web.example.com").err


@pytest.mark.usefixtures("trex_cluster")
def test_a_name_that_fits_no_rule_is_shut_out_by_force(ca):
    assert cert("trust", "fleet", "--ca", ca, *WEB).code == 0
    assert "--force" in cert("shut-out", "Ann Lee").err
    for name, code in (("Ann Lee", 0), ("", 1), ("*.example.com", 1)):
        assert cert("shut-out", name, "--force").code == code
    assert [row["shut_out"] for row in cert("rules", "--json").rows[1:]] == ["ann lee"]


def test_a_name_that_would_stop_nobody_is_not_shut_out(trex_cluster, ca, monkeypatch):
    assert "There is no rule" in cert("shut-out", "early.web.example.com").err
    assert "neither a host name" in cert("shut-out", "a b").err
    assert cert("trust", "fleet", "--ca", ca, *WEB).code == 0
    for name, why in (
        ("web1", "*.web.example.com (fleet)"),
        ("fleet/web1", "fits no rule"),
        ("*.web.example.com", "--remove"),
        ("fleet/web~0a1b", "full name"),
    ):
        refused = cert("shut-out", name)
        assert refused.code == 1 and why in refused.err, name
    assert cert("shut-out", "web1.web.example.com", "--undo").code == 1
    assert "trex cert shut-out" in cert("revoke", "web1.web.example.com").err
    monkeypatch.setattr("trex_paxos.cli.commands.trust.SHUT_OUTS_MAX", 1)
    assert "the list is full" in cert("shut-out", "web1.web.example.com").err
    assert "login" in cert("shut-out", "early.web.example.com").err
    assert len(trex_cluster.client().list("trex/shut-out/")) == 1


@pytest.mark.full
@pytest.mark.usefixtures("trex_cluster")
def test_many_names_are_shut_out_at_once(ca):
    mesh = ("--match", "spiffe://example.com/sa/*", "--role", "reader")
    assert cert("trust", "mesh", "--ca", ca, *mesh).code == 0
    names = [f"spiffe://example.com/sa/Cart{each}" for each in range(6)]
    with ThreadPoolExecutor(len(names)) as pool:
        given = [f"mesh/{names[0]}", *names[1:]]
        ran = list(pool.map(lambda name: trex("cert", "shut-out", name, *PATIENT), given))
    assert [each.returncode for each in ran] == [0] * len(names)
    assert [row["shut_out"] for row in cert("rules", "--json").rows[1:]] == names


@pytest.mark.usefixtures("patient_for_voters")
def test_a_rule_that_may_hide_another_is_refused_only_with_proof(trex_cluster, tmp_path):
    def rule(name, bundle, *more) -> Ran:
        file = tmp_path / "bundle.pem"
        file.write_bytes(b"".join(each.pem for each in bundle))
        return cert("trust", name, "--ca", file, "--match", name, "--role", "writer", *more)

    root, other = authority("root"), authority("other")
    issuing, unrelated = authority("issuing", authority("policy", root)), authority("below", other)
    assert rule("fleet", [root, authority("expired", left_s=-60)]).code == 0
    own = (trex_cluster.credentials() / "ca.pem").read_bytes()
    folder = issuing.issue("fleet").write(tmp_path / "machine", own)
    with connect_blocking(credentials=folder, deadline_s=SOON_S) as machine:
        machine.put("key", "admitted")
    refused = rule("proxy", [issuing])
    assert refused.code == 1 and "`trex cert trust fleet --ca FILE`" in refused.err
    assert len(cert("rules", "--json").rows) == 1
    forced = rule("proxy", [issuing], "--force")
    assert forced.code == 0 and "may lock out" in forced.err
    for cured in (rule("fleet", [root, issuing]), rule("proxy", [issuing])):
        assert cured.code == 0 and "Warning" not in cured.err
    with connect_blocking(credentials=folder, deadline_s=SOON_S) as machine:
        machine.put("key", "admitted")
    in_doubt = rule("proxy", [issuing, unrelated])
    assert in_doubt.code == 0 and "may lock out" in in_doubt.err
    cured = rule("proxy", [issuing, unrelated, other])
    assert cured.code == 0 and "Warning" not in cured.err


def test_a_bundle_that_no_rule_should_trust_is_refused(tmp_path):
    own = Issued("cluster")
    good, ended = Issued("good"), Issued("ended", left_s=-60)
    leaf = certificate(tmp_path, "leaf", certificate(tmp_path, "root").stem)
    file = tmp_path / "bundle.pem"

    def bundle(*pems: bytes) -> str:
        file.write_bytes(b"".join(pems))
        return trust.bundle_in(file, certificates_of(own.pem), time.time())

    assert bundle(good.pem, ended.pem).count("BEGIN") == 2
    for pems, why in (
        ((good.pem, own.pem), "it has the cluster's own authority"),
        ((Issued("cluster").pem,), "also the name of the cluster's own"),
        ((good.pem, leaf.read_bytes()), "'CN=leaf' is not a CA certificate"),
        ((ended.pem,), "all its authorities have expired"),
        ((b"text",), "a certificate is missing"),
        ([Issued(f"n{each}").pem for each in range(150)], "at most 65,536"),
    ):
        with pytest.raises(ConfigError, match=why):
            bundle(*pems)


def test_the_order_of_rules_is_told_and_their_number_is_limited(trex_cluster, ca, monkeypatch):
    def rule(name: str, match: str) -> Ran:
        return cert("trust", name, "--ca", ca, "--match", match, "--role", "reader")

    assert "decides" not in rule("b", "*.web.example.com").err
    assert "decides" not in rule("a", "*.db.example.com").err
    assert "'b' decides before 'c'" in rule("c", "one.*.example.com").err
    assert "'d' decides before 'b'" in rule("d", "two.web.example.com").err
    with as_before_the_check():
        trex_cluster.client().put("trex/trust/e", "nonsense")
    listed = [(row["rule"], row["state"]) for row in cert("rules", "--json").rows]
    assert listed == [*((name, "on") for name in "dabc"), ("e", "unreadable")]
    assert "'e' admits nobody" in cert("rules").err
    assert "'b' (*.web.example.com) may still admit" in cert("trust", "d", "--remove").err
    monkeypatch.setattr("trex_paxos.cli.commands.trust.RULES_MAX", 4)
    assert "at most 4" in rule("f", "f").err
    assert rule("e", "e").code == 0
    for words in (["--confirm", "--remove"], [], ["--ca", ca, "--follow"], WEB):
        assert cert("trust", "b", *words).code == 2
    assert cert("trust", "b", "--ca", ca, "--match", "x", "--role", "admin").code == 2
    assert "no readable rule" in cert("trust", "new", "--ca", ca).err
    listener = trex_cluster.config_path.parent / "credentials" / "listener"
    assert "is not an admin" in cert("rules", "--credentials", listener).err


@pytest.mark.usefixtures("trex_cluster")
def test_a_silent_voter_is_named_and_blocks_no_removal(ca, monkeypatch):
    async def statuses(*_limits, **_):
        return {1: Unavailable("down"), 2: Unavailable("down")}

    monkeypatch.setattr(Driver, "statuses", statuses)
    assert cert("trust", "fleet", "--ca", ca, *WEB).code == 0
    for words in (("shut-out", "a.web.example.com"), ("trust", "fleet", "--remove")):
        done = cert(*words)
        assert done.code == 0 and "Voter 1 has not confirmed" in done.err
    assert not any("rule" in row for row in cert("rules", "--json").rows)


def test_only_confirm_turns_on_a_rule_of_an_earlier_cluster(trex_cluster, ca):
    client = trex_cluster.client()
    assert cert("trust", "fleet", "--ca", ca, *WEB).code == 0
    rule = parse_rule(client.get("trex/trust/fleet").value)
    client.put("trex/trust/fleet", rule_text(replace(rule, cluster="00")))
    for words, state in ((["--ca", ca], "off"), (["--ca", ca, *WEB], "off"), (["--confirm"], "on")):
        assert cert("trust", "fleet", *words, "--json").rows[0]["state"] == state


@pytest.mark.usefixtures("trex_cluster")
def test_a_cluster_without_keys_takes_no_rule(ca, monkeypatch):
    real = Driver.statuses

    async def statuses(driver, *limits, **_):
        return {1: replace((await real(driver, *limits))[1], machine=OWN_MACHINE)}

    monkeypatch.setattr(Driver, "statuses", statuses)
    refused = cert("trust", "fleet", "--ca", ca, *WEB)
    assert refused.code == 1 and "a `Machine` of your own" in refused.err


@pytest.mark.usefixtures("trex_cluster", "patient_for_voters")
def test_a_rule_that_lacks_a_new_root_is_named_with_the_cure(tmp_path):
    old, new, file = authority("old", from_s=-9 * DAY_S), authority("new"), tmp_path / "roots.pem"
    file.write_bytes(old.pem)
    for name in ("fleet", "proxy"):
        assert cert("trust", name, "--ca", file, "--match", name, "--role", "listener").code == 0
    file.write_bytes(old.pem + new.pem)
    first = cert("trust", "fleet", "--ca", file)
    assert first.code == 0 and "`trex cert trust proxy --ca FILE`" in first.err
    cured = cert("trust", "proxy", "--ca", file)
    assert cured.code == 0 and "Warning" not in cured.err


class Strict:
    """A rule of the root ``old``, which is then changed with --fail-on-warning."""

    def __init__(self, cluster, folder):
        self.old, self.new = authority("old", from_s=-9 * DAY_S), authority("new")
        self._cluster, self._folder, self._numbers = cluster, folder, itertools.count()
        assert self.trust("fleet", [self.old], *WEB).code == 0

    def trust(self, name, bundle, *more):
        file = self._folder / "bundle.pem"
        file.write_bytes(b"".join(each.pem for each in bundle))
        return cert("trust", name, *(("--ca", file) if bundle else ()), *more, "--fail-on-warning")

    def refusal(self, *change):
        before = self._cluster.client().list("trex/trust/")
        ran = self.trust(*change)
        assert ran.code == 1 and "nothing was changed" in ran.err, ran.err
        assert self._cluster.client().list("trex/trust/") == before
        return ran.err

    def machine(self, root, name="a"):
        own = (self._cluster.credentials() / "ca.pem").read_bytes()
        made = authority("issuing", root).issue(f"{name}.web.example.com")
        return made.write(self._folder / f"machine-{next(self._numbers)}", own)

    def use(self, root, name="a"):
        with connect_blocking(credentials=self.machine(root, name), deadline_s=SOON_S) as machine:
            machine.put(f"web/{name}/key", "admitted")


@pytest.fixture
def strict(trex_cluster, tmp_path, patient_for_voters):  # noqa: ARG001
    return Strict(trex_cluster, tmp_path)


def test_with_the_flag_a_root_goes_only_after_its_last_machine(strict):
    old, new = strict.old, strict.new
    assert strict.trust("proxy", [old], "--match", "proxy", "--role", "listener").code == 0
    for name in "ab":
        strict.use(old, name)
    assert "may lose the authority 'CN=old'" in strict.refusal("fleet", [new])
    assert [strict.trust(name, [old, new]).code for name in ("fleet", "proxy")] == [0, 0]
    assert "lacks the new root" in strict.refusal("proxy", [old])
    strict.use(new, "a")
    assert "'CN=old'" in strict.refusal("fleet", [new])
    strict.use(new, "b")
    until(lambda: strict.trust("fleet", [new]).code == 0)
    last = strict.trust("proxy", [new])
    assert (last.code, last.err) == (0, "")


def test_with_the_flag_machines_lose_no_right(strict):
    strict.use(strict.old)
    bundle, (pattern, rights) = [strict.old], (WEB[:2], WEB[2:])
    for change, loss in (
        (("--match", "*.wbe.example.com", *rights), "the pattern"),
        ((*WEB, "--common-name"), "the pattern"),
        ((*pattern, "--role", "listener"), "a right to write"),
        ((*pattern, "--role", "writer"), "the stream"),
        ((*WEB[:-1], "app/{name}/"), "a right to write"),
    ):
        assert f"may lose {loss}" in strict.refusal("fleet", bundle, *change)
    assert "may lose their access" in strict.refusal("fleet", [], "--remove")
    assert "'all' would decide first" in strict.refusal("all", bundle, *pattern, "--role", "reader")
    assert strict.trust("fleet", bundle, *WEB, "--prefix", "more/").code == 0


def test_with_the_flag_an_unused_rule_changes_unless_a_voter_is_silent(strict, monkeypatch):
    assert strict.trust("fleet", [strict.new], "--match", "a", "--role", "reader").code == 0
    real = Driver.statuses

    async def statuses(driver, *limits, **_):
        return await real(driver, *limits) | {2: Unavailable("down")}

    with monkeypatch.context() as patch:
        patch.setattr(Driver, "statuses", statuses)
        assert "voter 2 did not answer" in strict.refusal("fleet", [strict.old])
    assert strict.trust("fleet", [], "--remove").code == 0


def test_with_the_flag_a_warning_after_the_change_gives_1(strict, monkeypatch):
    async def lacks(*_):
        return ["Warning: a listener lacks the rule"]

    monkeypatch.setattr("trex_paxos.cli.commands.trust._who_lacks", lacks)
    ran = strict.trust("fleet", [strict.old, strict.new])
    assert ran.code == 1 and "are now as you asked" in ran.err
    assert len(cert("rules", "--json").rows[0]["authorities"]) == 2


def test_a_machine_that_only_listens_keeps_its_root_until_it_is_renewed(strict, trex_cluster):
    assert strict.trust("fleet", [strict.old, strict.new]).code == 0
    folder, renewed = strict.machine(strict.old), strict.machine(strict.new)
    driver = trex_cluster.driver()
    with open_listener_blocking(credentials=folder, name="only-listens"):
        until(lambda: driver.status(1).issuers_in_use, 20)
        assert "'CN=old'" in strict.refusal("fleet", [strict.new])
        for file in ("node.key", "node.pem"):
            (renewed / file).replace(folder / file)
        until(lambda: strict.trust("fleet", [strict.new]).code == 0, 40)
        assert "'CN=new'" in strict.refusal("fleet", [strict.old])
