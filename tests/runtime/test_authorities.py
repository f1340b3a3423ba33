"""What a port checks while it runs: authorities, its own certificate, and files that change."""

from __future__ import annotations

import errno
import ipaddress
import os
import re
import ssl
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography import x509

from tests.helpers.command import trex_user
from tests.helpers.company import Issued, replaced
from tests.helpers.outside import authority, mark_of, rule_for
from tests.runtime.secured import OLD, client, logged, tls_of
from tests.voters.archive.scenes import CONFIG
from trex_paxos.core.access.outside import EXPIRY_REFUSALS, OutsideRules, RuleKeys, rule_text
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.monitoring.vitals import EtcdState
from trex_paxos.runtime.http import guard
from trex_paxos.runtime.http.credentials import Tokens, port_trouble
from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.runtime.http.guard import Guard, Presented
from trex_paxos.runtime.http.logins import Logins
from trex_paxos.runtime.identity import tls_chains

DAY_S = 86400
TOKEN = b"a-token-of-enough-characters"
ROOT, OTHER = Issued("root", left_s=20 * DAY_S), Issued("other")
TEAM = Issued("team", ROOT, 10 * DAY_S)
EXPIRED = re.compile("certificate.* has expired")
"""The words after which the packages of 0.15.0 retry."""


class Port:
    """A guard that trusts ``bundle``, and a client of TEAM that makes handshakes in memory."""

    def __init__(self, folder: Path, *bundle: Issued) -> None:
        self.file = folder / "ca"
        self.trust(*bundle)
        self.tls = tls_of(Issued("server").write(folder / "server.pem"), self.file)
        self.client = client(Issued("app", TEAM).write(folder / "app.pem"), OLD)
        trex_user(folder / "users", "add app --role reader --no-password")
        self.guard = Guard(
            CONFIG.cluster_id_bytes,
            set,
            "host",
            is_local=False,
            users=Logins(folder / "users", "--http"),
            authorities=self.tls.authorities,
        )
        self._first = None

    def trust(self, *bundle: Issued) -> None:
        replaced(self.file, b"".join(each.pem for each in bundle))

    def connect(self) -> ssl.SSLObject:
        """The server's end. All but the first resume its session, so that one must be kept."""
        up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
        near = self.client.wrap_bio(down, up, session=self._first and self._first.session)
        far = self.tls.context.wrap_bio(up, down, server_side=True)
        for end in (near, far) * 3:
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
        assert far.session_reused == (self._first is not None)
        self._first = self._first or near
        return far

    def verdict(self, session: ssl.SSLObject) -> str:
        try:
            return self.guard.admit(Presented(session, None, None)).name
        except RefusedError as refusal:
            verdict, is_retried = f"{refusal.status} {refusal}", refusal.retry is True
        assert is_retried == bool(EXPIRED.search(verdict))
        return verdict


def later(monkeypatch, days):
    monkeypatch.setattr(guard, "time", SimpleNamespace(time=lambda: time.time() + days * DAY_S))


ONLY_THERE = x509.NameConstraints([x509.IPAddress(ipaddress.ip_network("10.0.0.0/8"))], None)


@pytest.mark.parametrize(
    ("before", "after", "days", "words"),
    [
        ((ROOT, OTHER), (ROOT,), 9, "user app"),
        ((ROOT, OTHER), (OTHER,), 0, "403 your certificate's CA is no longer in"),
        ((TEAM, OTHER), (OTHER,), 0, "no longer in"),
        ((ROOT,), (Issued("root"),), 0, "no longer in"),
        ((ROOT,), (), 0, "503 this listener cannot use its --client-ca file"),
        ((ROOT,), (ROOT,), 11, "403 your certificate's CA has expired"),
        ((TEAM,), (TEAM,), 11, "has expired"),
        ((ROOT,), (TEAM,), 0, "user app"),
        ((ROOT,), (Issued("root", renews=ROOT),), 0, "user app"),
        ((ROOT,), (Issued("root", renews=ROOT),), 11, "has expired"),
        ((ROOT,), (Issued("root", left_s=DAY_S, renews=ROOT),), 2, "has expired"),
        ((ROOT,), (Issued("root", renews=ROOT, more=[ONLY_THERE]),), 0, "no longer in"),
        ((TEAM,), (Issued("team", ROOT, renews=TEAM),), 11, "user app"),
    ],
)
def test_an_open_or_resumed_connection_needs_its_authority(
    tmp_path, monkeypatch, before, after, days, words
):
    port = Port(tmp_path, *before)
    sessions = [port.connect(), port.connect()]
    assert [port.verdict(each) for each in sessions] == ["user app"] * 2
    port.trust(*after)
    later(monkeypatch, days)
    for session in (*sessions, port.connect()):
        assert words in port.verdict(session)


def test_the_packages_of_the_last_release_recognize_each_expiry():
    assert all(map(EXPIRED.search, EXPIRY_REFUSALS))


def test_a_resumed_session_whose_chain_is_forgotten_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(tls_chains, "CHAINS_KEPT", 0)
    port = Port(tmp_path, ROOT)
    first = port.connect()
    assert port.verdict(first) == port.verdict(first) == "user app"
    assert port.verdict(port.connect()).startswith("403")


@pytest.mark.parametrize(
    "second",
    [
        OTHER.pem.replace(b" CERT", b" TRUSTED CERT"),
        OTHER.pem.replace(b"-----BEGIN", b"----BEGIN"),
        b"  " + OTHER.pem.replace(b"\n", b"\n  "),
        OTHER.pem[:200],
        OTHER.pem[200:],
        OTHER.pem[:100] + OTHER.pem[165:],
        OTHER.pem.decode().encode("utf-16"),
        ssl.PEM_cert_to_DER_cert(OTHER.pem.decode()),
    ],
    ids=["trusted", "dash", "indented", "no end", "no start", "a line lost", "UTF-16", "DER"],
)
def test_no_authority_of_a_bundle_is_skipped_in_silence(tmp_path, second, caplog):
    port = Port(tmp_path, ROOT)
    session = port.connect()
    replaced(port.file, ROOT.pem + second)
    with pytest.raises(ConfigError, match="--client-ca"):
        tls_of(client_ca=port.file)
    assert port.verdict(session).startswith("503")
    assert port_trouble(port.tls) == EtcdState.BAD_AUTHORITIES
    assert len(logged(caplog, "authorities.refused")) == 1
    port.trust(ROOT)
    assert (port.verdict(session), port_trouble(port.tls)) == ("user app", None)


def test_files_without_a_last_newline_may_be_joined(tmp_path):
    file = replaced(tmp_path / "ca", ROOT.pem.strip() + OTHER.pem.strip())
    assert len(tls_of(client_ca=file).authorities.trusted()) == 2


def test_an_expired_copy_of_an_intermediate_does_no_harm(tmp_path):
    expired = Issued("team", ROOT, -60, renews=TEAM)
    port = Port(tmp_path, ROOT, expired)
    assert port.verdict(port.connect()) == "user app"
    file = Issued("server", TEAM).write(tmp_path / "both.pem")
    assert tls_of(replaced(file, file.read_bytes() + expired.pem)).validity.until_s == TEAM.until_s


def test_a_port_shows_a_renewed_certificate_only_once_it_is_valid(tmp_path, monkeypatch):
    file = Issued("server").write(tmp_path / "server.pem")
    tls = tls_of(file)
    old = tls.context
    Issued("server", from_s=DAY_S).write(file)
    with pytest.raises(ConfigError, match="not valid before"):
        tls.refresh()
    tls.refresh()
    assert tls.context is old
    tomorrow = SimpleNamespace(time=lambda: time.time() + DAY_S)
    monkeypatch.setattr("trex_paxos.runtime.http.credentials.time", tomorrow)
    tls.refresh()
    assert tls.context is not old


def test_a_bundle_may_have_comments_keys_and_the_marks_of_windows(tmp_path):
    windows = b"\xef\xbb\xbf" + OTHER.pem.replace(b"\n", b"\r\n")
    removed = b"".join(b"# " + line for line in TEAM.pem.splitlines(keepends=True))
    file = ROOT.write(tmp_path / "ca")
    replaced(file, b"Certificate: of ours\n" + file.read_bytes() + windows + removed)
    assert len(tls_of(client_ca=file).authorities.trusted()) == 2


@pytest.mark.parametrize(
    ("shown", "event", "words"),
    [
        (Issued("server", left_s=4 * DAY_S, from_s=-86 * DAY_S), "ends", "expires on"),
        (Issued("server", left_s=-1), "invalid", "expired on"),
        (Issued("server", Issued("old", ROOT, -1)), "invalid", "expired on"),
        (Issued("server", from_s=DAY_S), "invalid", "not valid before"),
    ],
)
def test_the_dates_of_the_ports_certificate_are_logged_once(tmp_path, caplog, shown, event, words):
    file = shown.write(tmp_path / "server.pem")
    tls = tls_of(file)
    tls.validity.log()
    tls.validity.log()
    assert port_trouble(tls) == (EtcdState.BAD_CERTIFICATE if event == "invalid" else None)
    OTHER.write(file)
    tls.refresh()
    tls.validity.log()
    assert (port_trouble(tls), tls.validity.until_s, len(caplog.records)) == (
        None,
        OTHER.until_s,
        1,
    )
    (line,) = logged(caplog, f"port.certificate.{event}")
    assert words in line["why"] and str(file) in line["why"]


@pytest.mark.parametrize(
    "damage", [lambda file: file.chmod(0o644), lambda file: replaced(file, TOKEN + b"\nshort")]
)
def test_tokens_that_would_be_refused_at_the_start_admit_nobody(tmp_path, damage, caplog):
    file = replaced(tmp_path / "tokens", TOKEN)
    tokens = Tokens(file)
    damage(file)
    assert not tokens.have(f"Bearer {TOKEN.decode()}") and not tokens.have("Bearer short")
    assert port_trouble(None, tokens) == EtcdState.BAD_TOKENS
    assert len(logged(caplog, "tokens.refused")) == 1
    replaced(file, TOKEN)
    assert tokens.have(f"Bearer {TOKEN.decode()}")


def as_mounted(opened) -> Path:
    """A path that stays with the file ``opened`` when another takes its name, as a mount does."""
    return Path(f"/proc/{os.getpid()}/fd/{opened.fileno()}")


@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="it needs Linux")
def test_a_file_that_is_mounted_singly_and_was_replaced_is_not_believed(tmp_path, caplog):
    users, token, bundle, own = (tmp_path / each for each in ("users", "token", "ca", "own"))
    trex_user(users, "add ann --role reader")
    with (
        users.open() as old_users,
        replaced(token, TOKEN).open() as old_token,
        replaced(bundle, ROOT.pem).open() as old_bundle,
        OTHER.write(own).open() as old_own,
    ):
        known, tokens = Logins(as_mounted(old_users), "--http"), Tokens(as_mounted(old_token))
        tls = tls_of(as_mounted(old_own), as_mounted(old_bundle))
        assert known.named("ann") and tokens.current() and tls.authorities.trusted()
        trex_user(users, "remove ann")
        for file in (token, bundle, own):
            replaced(file, b"")
        assert not (known.is_usable() or tokens.current() or tls.authorities.trusted())
        with pytest.raises(ConfigError, match="mount the file's directory"):
            tls.refresh()
    for event in ("users", "tokens", "authorities"):
        assert "mount the file's directory" in logged(caplog, f"{event}.refused")[0]["why"]


def test_trex_user_says_why_it_cannot_replace_a_mount(tmp_path, monkeypatch):
    def busy(*_, **__):
        raise OSError(errno.EBUSY, os.strerror(errno.EBUSY))

    trex_user(tmp_path / "users", "add ann --role reader")
    monkeypatch.setattr(os, "replace", busy)
    ran = trex_user(tmp_path / "users", "remove ann")
    assert (ran.exit_code, "Mount its folder" in ran.stderr) == (1, True)


COMPANY = authority("company")
FLEET = rule_for(CONFIG.cluster_id_bytes, "*.web.example.com", COMPANY)
RULES = {
    "matching": FLEET,
    "narrowed": rule_for(CONFIG.cluster_id_bytes, "a.web.example.com", COMPANY),
    "another-ca": rule_for(CONFIG.cluster_id_bytes, FLEET.match, authority("next")),
    "mark": mark_of(FLEET),
    "deleted": None,
}


@pytest.mark.parametrize("kind", RULES)
def test_no_rule_changes_what_a_certificate_of_client_ca_may_do(tmp_path, kind):
    texts = {"fleet": rule_text(rule)} if (rule := RULES[kind]) else {}
    rules = OutsideRules(RuleKeys(texts), CONFIG.cluster_id_bytes)

    def verdict(common_name, **changes):
        port = Port(tmp_path, COMPANY)
        port.guard = replace(port.guard, ruled=port.tls.admit_by(lambda: rules), **changes)
        made = COMPANY.issue("b.web.example.com", common_name=common_name)
        folder = made.write(tmp_path / common_name, COMPANY.pem)
        port.client = client()
        port.client.load_cert_chain(folder / "node.pem", folder / "node.key")
        return port.verdict(port.connect())

    assert verdict("app") == "user app"
    assert verdict("stranger").startswith("403 your certificate's common name")
    # An older listener without --users may restart its port's process from this version's files.
    assert verdict("anybody", users=None).startswith("401")
