"""What a process makes of its own folder when another authority is involved."""

from __future__ import annotations

import ssl

import pytest
from cryptography import x509

from tests.helpers.outside import authority, rule_for
from trex_paxos.admin.cluster_init import init_cluster
from trex_paxos.core.access.outside import SHUT_OUT_PREFIX, OutsideRules, RuleKeys, rule_text
from trex_paxos.core.access.outside_certificates import certificates_of
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.http.certificates import Ceiling
from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.runtime.identity import credentials
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.processes.process import missing

COMPANY = authority("company")


@pytest.fixture
def cluster(tmp_path):
    """The id of a new cluster, and the folder of its listeners."""
    _, config = init_cluster(tmp_path / "cluster", 1, (), None, "test")
    return config.cluster_id_bytes, tmp_path / "cluster/credentials/listener"


def machine(cluster, folder, **options):
    ca = (cluster[1] / "ca.pem").read_bytes()
    return COMPANY.issue("a.web.example.com", **options).write(folder, ca)


def comes_by_itself(folder, cluster_id):
    """True if systemd starts a process again that has waited in vain for this folder."""
    with pytest.raises(ConfigError) as refused:
        Credentials(folder, cluster_id)
    return missing(refused.value).comes


def test_an_authority_that_was_added_to_ca_pem_names_no_role(cluster):
    cluster_id, folder = cluster
    own = (folder / "ca.pem").read_bytes()
    (folder / "ca.pem").write_bytes(COMPANY.pem + own)
    held = Credentials(folder, cluster_id)
    assert held.authorities == set(certificates_of(own))
    for context in (held.client, held.server, held.context_trusting(ssl.PROTOCOL_TLS_SERVER, ())):
        assert context.get_ca_certs(binary_form=True) == list(certificates_of(own))


@pytest.mark.parametrize("name", ["node.pem", "node.key"])
def test_a_start_is_repeated_until_the_agent_has_written_its_files(cluster, tmp_path, name):
    folder = machine(cluster, tmp_path / "machine")
    (folder / name).unlink()
    assert comes_by_itself(folder, cluster[0])
    (cluster[1] / name).unlink()
    assert not comes_by_itself(cluster[1], cluster[0]), "only a person mends such a folder"


def test_a_start_is_repeated_in_the_middle_of_a_renewal(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(credentials, "RENEWAL_S", 0)
    folder, renewed = machine(cluster, tmp_path / "machine"), machine(cluster, tmp_path / "next")
    pem = (renewed / "node.pem").read_bytes()
    for written in (b"", pem[:100], pem):  # the key is still the old one
        (folder / "node.pem").write_bytes(written)
        assert comes_by_itself(folder, cluster[0])


def test_a_start_is_repeated_until_the_agent_has_renewed(cluster, tmp_path):
    assert comes_by_itself(machine(cluster, tmp_path / "machine", left_s=-5), cluster[0])


def test_the_rule_of_the_write_credentials_limits_what_callers_read(cluster, tmp_path):
    cluster_id = cluster[0]
    rule = rule_for(
        cluster_id, "*.web.example.com", COMPANY, prefixes=("web/{name}/",), read_prefixes=("a/",)
    )
    rules = [OutsideRules(RuleKeys({"fleet": rule_text(rule)}), cluster_id)]
    ceiling = Ceiling(machine(cluster, tmp_path / "machine"), cluster_id, lambda: rules[-1])
    assert ceiling() is not None
    assert ceiling().readable == ("a/", "web/a/")
    rules.append(OutsideRules(RuleKeys(), cluster_id))
    restarted = Ceiling(tmp_path / "machine", cluster_id, lambda: rules[-1])
    for each in (ceiling, restarted):
        with pytest.raises(RefusedError, match="no rule trusts the authority"):
            each()
    rules.pop()
    assert ceiling() == restarted() and ceiling().readable == ("a/", "web/a/")


def limiting(cluster_id, *bundle, match="*.web.example.com", shut_out=()):
    rule = rule_for(cluster_id, match, *bundle, role="reader", read_prefixes=("a/",))
    rules = OutsideRules(RuleKeys({"fleet": rule_text(rule)}, shut_out), cluster_id)
    return lambda: rules


def test_write_credentials_that_are_shut_out_or_expired_keep_their_limit(cluster, tmp_path):
    shut_out = limiting(cluster[0], COMPANY, shut_out=(SHUT_OUT_PREFIX + "a.web.example.com",))
    assert Ceiling(machine(cluster, tmp_path / "a"), cluster[0], shut_out)().readable == ("a/",)
    expired = machine(cluster, tmp_path / "b", left_s=-5)
    assert Ceiling(expired, cluster[0], limiting(cluster[0], COMPANY))().readable == ("a/",)


def test_nobody_reads_if_the_rule_no_longer_fits_the_write_credentials(cluster, tmp_path):
    folder = machine(cluster, tmp_path / "machine")
    for rules in (
        limiting(cluster[0], COMPANY, match="b.web.example.com"),
        limiting(cluster[0], authority("next")),
    ):
        with pytest.raises(RefusedError, match="is rejecting all requests"):
            Ceiling(folder, cluster[0], rules)()


def test_write_credentials_count_as_refused_only_once_that_is_known(cluster, tmp_path):
    folder, cluster_id = machine(cluster, tmp_path / "machine"), cluster[0]
    shut_out = (SHUT_OUT_PREFIX + "a.web.example.com",)
    assert Ceiling(folder, cluster_id, limiting(cluster_id, authority("next"))).is_refused()
    assert Ceiling(
        folder, cluster_id, limiting(cluster_id, COMPANY, shut_out=shut_out)
    ).is_refused()
    assert not Ceiling(folder, cluster_id, limiting(cluster_id, COMPANY)).is_refused()
    for each in (folder, cluster[1]):
        assert not Ceiling(each, cluster_id, lambda: None).is_refused()
    assert Ceiling(tmp_path / "none", cluster_id, lambda: None).is_refused()


def test_a_root_that_limits_names_limits_reading_too(cluster, tmp_path):
    names = x509.NameConstraints([x509.DNSName("example.com")], None)
    root = authority("root", critical=[names])
    made = authority("issuing", root).issue("a.web.example.com")
    folder = made.write(tmp_path / "machine", (cluster[1] / "ca.pem").read_bytes())
    assert Ceiling(folder, cluster[0], limiting(cluster[0], root))().readable == ("a/",)


def test_damaged_or_missing_write_credentials_lift_no_limit(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr("trex_paxos.runtime.http.certificates.LOOK_S", 0)
    folder, rules = machine(cluster, tmp_path / "machine"), limiting(cluster[0], COMPANY)
    running = Ceiling(folder, cluster[0], rules)
    (folder / "node.pem").write_text("damaged")
    assert running().readable == ("a/",)
    with pytest.raises(RefusedError, match="cannot be used"):
        Ceiling(folder, cluster[0], rules)()
    (folder / "node.pem").unlink()
    assert running().readable == ("a/",)
    with pytest.raises(RefusedError, match="is missing"):
        Ceiling(folder, cluster[0], rules)()


def test_nobody_reads_while_the_rule_of_the_write_credentials_is_unknown(cluster, tmp_path):
    with pytest.raises(RefusedError, match="has not caught up"):
        Ceiling(machine(cluster, tmp_path / "machine"), cluster[0], lambda: None)()
    assert Ceiling(cluster[1], cluster[0], lambda: None)().role == "listener"
