"""The folder of a process without ``keys.toml``, or with a certificate of another authority."""

from __future__ import annotations

import errno

import pytest
from cryptography import x509

from tests.helpers.outside import SERVERS, Made, authority
from trex_paxos.core.access import Grant, uri_of
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.credentials import (
    CERT_MANAGER_FILES,
    NODE_FILES,
    ExposedError,
    Keys,
    assembled,
    own_authorities,
    why_not_good,
)

CLUSTER, ME = bytes(range(16)), 1000
OWN, COMPANY = authority("trex test"), authority("company")
MACHINE = COMPANY.issue("web-1.example.com")
ONLY_OWN = "must contain only the cluster's own CA"


def opened(pem: bytes, ca=OWN.pem, files=NODE_FILES, mode=0o600, missing=errno.ENOENT):
    """The holder and keys of a folder without keys.toml."""
    contents = {"ca.pem": ca, files.certificate: pem, files.key: b"key"}

    def read(name: str) -> tuple[bytes, int, int]:
        if name not in contents:
            raise OSError(missing, "it is not to be had")
        return contents[name], mode, ME

    return assembled("folder", read, ME, CLUSTER, files)


def of_cluster(name: str, role: str) -> bytes:
    return OWN.issue(uris=[uri_of(Grant(name, role), CLUSTER)]).pem


@pytest.mark.parametrize("files", [NODE_FILES, CERT_MANAGER_FILES])
def test_a_machine_needs_no_keys_and_leaves_its_rights_to_the_voters(files):
    holder, keys = opened(MACHINE.pem, files=files)
    assert (holder.grant, keys) == (Grant("web-1.example.com", "writer", follows=True), Keys({}))
    assert (holder.is_outside, holder.not_after_s) == (True, MACHINE.not_after_s)
    with pytest.raises(ExposedError, match=f"{files.key} must be secret"):
        opened(MACHINE.pem, files=files, mode=0o644)


def test_a_process_calls_itself_by_its_first_printable_name():
    assert opened(COMPANY.issue("a\n", "b" * 200).pem)[0].grant.name == "b" * 128
    assert opened(Made(x509.Name([]), COMPANY).pem)[0].grant.name == "unnamed"


def test_only_a_voter_needs_the_file_of_keys():
    holder, keys = opened(of_cluster("a", "listener"))
    assert (holder.grant, holder.is_outside, keys) == (Grant("a", "listener"), False, Keys({}))
    with pytest.raises(ConfigError, match=r"keys\.toml cannot be read"):
        opened(of_cluster("voter-1", "voter"))
    with pytest.raises(ConfigError, match=r"keys\.toml cannot be read"):
        opened(MACHINE.pem, missing=errno.EIO)


def test_a_ca_file_with_another_authority_is_refused():
    for ca in (COMPANY.pem, OWN.pem + COMPANY.pem, OWN.pem + authority("unrelated").pem):
        with pytest.raises(ConfigError, match=ONLY_OWN):
            opened(MACHINE.pem, ca)
    with pytest.raises(ConfigError, match=r"the ca\.pem beside it is unusable"):
        opened(MACHINE.pem, b"")


def test_an_issuer_in_the_ca_file_is_refused_although_it_is_named_like_a_cluster():
    root = authority("trex machines")
    for machine in (root.issue("a"), authority("middle", root).issue("a")):
        assert opened(machine.with_intermediates)[0].is_outside
        with pytest.raises(ConfigError, match=ONLY_OWN):
            opened(machine.with_intermediates, OWN.pem + root.pem)


def test_a_certificate_that_no_voter_would_take_is_refused_at_once():
    with pytest.raises(ConfigError, match="extended key usage clientAuth"):
        opened(COMPANY.issue("a", uses=[SERVERS]).pem)
    with pytest.raises(ConfigError, match=r"node\.pem: the certificate cannot be read"):
        opened(b"damaged")


def test_advice_after_the_expiry_names_the_issuer():
    holder, _ = opened(MACHINE.pem)
    assert why_not_good(holder, holder.not_after_s - 1, str) == ""
    assert "Check the program that renews it" in why_not_good(holder, holder.not_after_s, str)


def test_of_several_authorities_only_the_signer_of_the_own_certificate_counts():
    assert own_authorities(COMPANY.pem + OWN.pem, of_cluster("a", "reader")) == (OWN.der,)
    assert own_authorities(OWN.pem, MACHINE.pem) == (OWN.der,)
