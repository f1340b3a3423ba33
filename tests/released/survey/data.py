"""A tour of the commands for data and credentials, on a real cluster of one voter."""

from __future__ import annotations

import datetime as dt
import json
import shutil
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding

from tests.helpers.waiting import until
from tests.released.survey import agent
from tests.released.survey.session import PATIENT_S, Session

TRANSACTION = {
    "compare": [{"config": "colour", "exists": True}],
    "then": [
        {"put": {"key": "size", "value": "large"}},
        {"get": {"key": "size"}},
        {"delete": {"key": "size"}},
    ],
}


def lines(checkout: Path) -> set[str]:
    session = Session(checkout)
    with session.cluster(1) as cluster:
        cluster.start_voters()
        _keys(session)
        _members(session)
        _plans(session)
        _locks(session, cluster)
        _kept_member(session, cluster)
        _rules(session)
        _lacking_keys(session, cluster)
        _credentials(session)
        agent.tour(session, cluster)
    return session.lines


def _keys(session: Session) -> None:
    Path("binary").write_bytes(b"\xff")
    Path("txn.json").write_text(json.dumps(TRANSACTION))
    Path("keys.json").write_text(json.dumps({"colour": "blue", "shape": "round"}))
    Path("consul.json").write_text(json.dumps([{"key": "old", "flags": 0, "value": "eWVz"}]))
    Path("machines.csv").write_text("0,5,0,platform,0.5,0.25\n")
    session.trex("config put", "colour green")
    if session.trex("config put", "binary --file binary"):
        session.trex("config get", "binary")
    session.trex("config get", "colour")
    session.trex("config get", "nothing", code=1)
    session.trex("config get", code=2)
    session.trex("config cas", "new value --slot 0")
    session.trex("config cas", "new value --slot 0", code=1)
    session.trex("config list")
    session.trex("config delete", "new")
    session.trex("txn", "txn.json")
    session.trex("config apply", "keys.json --dry-run", code=1)
    session.trex("config apply", "keys.json")
    session.trex("config import", "consul.json --format consul")
    session.trex("config delete", "--prefix old")
    session.trex("import", "machines.csv --format google-machine-events")


def _members(session: Session) -> None:
    session.trex("members join", "one --address 127.0.0.1:1 --zone a --attribute rack=r1")
    session.trex("members join", "two")
    session.trex("members update", "two --weight 2")
    session.trex("members leave", "two")
    session.trex("members list")
    session.trex("members")
    session.trex("ring")
    session.trex("ring owner", "apple")
    session.trex("ring create", "spare --prefix spare-")
    session.trex("ring list")
    session.trex("ring delete", "spare")


def _plans(session: Session) -> None:
    session.trex("ring join", "three")
    session.trex("ring plans")
    session.trex("ring plans", "three")
    session.trex("ring start", "three")
    session.trex("ring fetched", "three")
    session.trex("ring finish", "three")
    session.trex("ring move", "three --weight 2")
    session.trex("ring cancel", "three")
    session.trex("members join", "four")  # a ring needs three members
    session.trex("ring leave", "three")
    session.trex("ring cancel", "three")


def _locks(session: Session, cluster: Any) -> None:
    if granted := session.trex("lease grant", "600"):
        session.trex("lease renew", str(granted[0]["lease"]))
        session.trex("lease list")
        session.trex("lease revoke", str(granted[0]["lease"]))
    for command in ("lock", "elect"):
        if session.has(f"trex {command}"):
            session.hold(cluster, command, f"my-{command}")
    session.trex("locks")


def _kept_member(session: Session, cluster: Any) -> None:
    """A member with a grace time is drained, and is removed after its holder has crashed."""
    if not session.has("trex members drain"):
        return
    join = "members", "join", "kept", "--keep", "--grace", "1h", "--ttl", "600", "--json"
    holder = cluster.start("holder", "trex_paxos.dashboard.cli", *join)
    lease = holder.wait_for_line(r'"lease": ?(\d+)', PATIENT_S)[1]
    session.trex("members drain", "kept")
    session.trex("members drain", "kept --undo")
    holder.kill()
    session.trex("lease revoke", lease)
    until(lambda: session.trex("members leave", "--silent"))


def _rules(session: Session) -> None:
    if not session.has("trex cert trust"):
        return
    Path("company.pem").write_bytes(_other_authority())
    session.trex("cert trust", "fleet --ca company.pem --match *.example.com --role writer")
    session.trex("cert rules")
    session.trex("cert trust", "fleet --remove")


def _other_authority() -> bytes:
    key, now = Ed25519PrivateKey.generate(), dt.datetime.now(dt.UTC)
    name = x509.Name.from_rfc4514_string("CN=company")
    builder = x509.CertificateBuilder(
        issuer_name=name,
        subject_name=name,
        public_key=key.public_key(),
        serial_number=1,
        not_valid_before=now,
        not_valid_after=now + dt.timedelta(days=365),
    )
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    return builder.sign(key, None).public_bytes(Encoding.PEM)


def _lacking_keys(session: Session, cluster: Any) -> None:
    """The voter lacks a step that is taken in a copy of the folders, whenever it is asked."""
    if not session.has("trex listeners"):  # in older releases, `keys show` asks no process
        return
    for folder in ("authority", "credentials"):
        shutil.copytree(cluster.directory / folder, Path("copy", folder))
    config = f"--config {shutil.copy(cluster.config_path, 'copy')}"
    session.trex("keys rotate", config)
    until(lambda: any(row.get("gaps") for row in session.trex("keys show", config) or ()))


def _credentials(session: Session) -> None:
    session.trex("cert issue", "--role reader guest")
    session.trex("cert renew", "guest")
    session.trex("cert revoke", "guest")
    session.trex("cert show")
    session.trex("cert shut-out", "stolen.example.com")
    session.trex("cert rules")
    session.trex("cert shut-out", "stolen.example.com --undo")
    session.trex("keys show")
    session.trex("keys rotate")
    session.trex("user add", "ann --users users.json --role reader --password-stdin")
    session.trex("user list", "--users users.json")
