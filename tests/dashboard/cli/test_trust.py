"""``trex cert trust``, ``rules`` and ``shut-out`` at a real cluster."""

from __future__ import annotations

import pytest

from tests.command import Ran
from tests.company import Issued

WEB = ("--match", "*.web.example.com", "--role", "writer", "--follow", "--prefix", "web/{name}/")


def cert(*words: object) -> Ran:
    return Ran("cert", *map(str, words))


@pytest.fixture
def ca(tmp_path):
    """A file with the certificate of a company's authority, and with its private key."""
    return Issued("company").write(tmp_path / "company.pem")


def test_a_rule_is_made_listed_given_another_bundle_and_removed(trex_cluster, ca, tmp_path):
    assert cert("trust", "fleet", "--ca", ca, *WEB).code == 0
    stored = trex_cluster.client().get("trex/trust/fleet").value
    assert "BEGIN CERTIFICATE" in stored and "PRIVATE" not in stored
    (before,) = cert("rules", "--json").rows
    assert (before["state"], before["prefixes"], before["follows"]) == ("on", "web/{name}/", True)
    assert cert("trust", "fleet", "--ca", Issued("next").write(tmp_path / "next.pem")).code == 0
    (after,) = cert("rules", "--json").rows
    assert [each["subject"] for each in after["authorities"]] == ["CN=next"]
    assert after | {"authorities": None} == before | {"authorities": None}
    assert cert("shut-out", "fleet/Web-1.web.example.com").code == 0
    assert "CN=next until" in cert("rules").out and "web-1.web.example.com" in cert("rules").out
    assert cert("shut-out", "web-1.web.example.com", "--undo").code == 0
    removed = cert("trust", "fleet", "--remove")
    assert removed.code == 0 and "keys rotate" in removed.err and "confirmed" not in removed.err
    assert cert("rules", "--json").rows == []
    assert cert("trust", "fleet", "--remove").code == 1
