"""``trex cert``: renewing when everything has expired, and what the list marks."""

from __future__ import annotations

import json

import pytest
from typer.testing import CliRunner

from trex_paxos.admin.authority import read_authority
from trex_paxos.admin.cluster_init import init_cluster
from trex_paxos.cli import __main__ as cli
from trex_paxos.cli.commands import certs
from trex_paxos.core.credentials import CERTIFICATE_FILE, FOLDER
from trex_paxos.runtime.identity.cluster_file import read_cluster


@pytest.fixture
def base(tmp_path, monkeypatch):
    """A cluster that was made, and does not run."""
    path, _ = init_cluster(tmp_path / "new", 3, [], None, "new")
    monkeypatch.setenv("TREX_CONFIG", str(path))
    monkeypatch.setattr(certs, "REVOKED_S", 0.05)
    return path.parent


def run(*arguments: str):
    return CliRunner().invoke(cli.app, ["cert", *arguments])


def states() -> dict[str, str]:
    shown = run("show", "--json")
    assert shown.exit_code == 0 and "voters did not answer" in shown.stderr
    return {row["name"]: row["state"] for row in json.loads(shown.stdout)}


def test_the_list_marks_what_is_no_longer_valid(base, monkeypatch):
    assert set(states().values()) == {"valid"}
    assert run("renew", "listener", "--days", "3").exit_code == 0
    revoked = json.loads(run("show", "admin", "--json").stdout)[0]["serial"]
    cluster, _ = read_cluster(None)
    read_authority(base, cluster).save_revoked(frozenset({revoked}))
    assert states()["listener"] == "valid"
    later = certs.time.time() + 2.1 * 86400
    monkeypatch.setattr(certs.time, "time", lambda: later)
    assert states() == {
        "admin": "revoked", "listener": "expires in 1 day",
        "voter-1": "valid", "voter-2": "valid", "voter-3": "valid",
    }  # fmt: skip
    in_a_year = certs.time.time() + 366 * 86400
    monkeypatch.setattr(certs.time, "time", lambda: in_a_year)
    assert set(states().values()) == {"revoked", "expired"}


def test_all_are_renewed_without_a_cluster(base):
    files = sorted((base / FOLDER).glob(f"*/{CERTIFICATE_FILE}"))
    before = [path.read_bytes() for path in files]
    renewed = run("renew", "--all", "--json")
    assert renewed.exit_code == 0 and len(json.loads(renewed.stdout)) == 5
    assert "copy each directory" in renewed.stderr
    assert not set(before) & {path.read_bytes() for path in files}


@pytest.mark.parametrize("arguments", [(), ("--all", "admin")])
@pytest.mark.usefixtures("base")
def test_whose_certificate_to_renew_must_be_said(arguments):
    refused = run("renew", *arguments)
    assert refused.exit_code == 2 and "or pass --all" in refused.stderr
