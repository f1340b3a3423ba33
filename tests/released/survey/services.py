"""A tour of a real group that runs a sharded service: its commands, routes and metrics."""

from __future__ import annotations

from pathlib import Path

from tests.helpers.waiting import until
from tests.released.survey import ports
from tests.released.survey.session import Session

LATE_METRICS = ("trex_service_state_bytes", "trex_service_buckets", "trex_snapshot_age_seconds")
SERVICE = """
from trex_paxos.service import command, query

class Accounts:
    balances: dict[str, int]

    def __init__(self) -> None:
        self.balances = {}

    @command(key="name")
    def deposit(self, name: str, amount: int) -> int:
        if amount < 0:
            raise ValueError("the amount is negative")
        self.balances[name] = self.balances.get(name, 0) + amount
        return self.balances[name]

    @query(key="name")
    def balance(self, name: str) -> int:
        return self.balances.get(name, 0)
"""


def lines(checkout: Path) -> set[str]:
    session = Session(checkout)
    if not session.has("trex-voter run", "--service"):
        return set()
    Path("accounts.py").write_text(SERVICE)
    with session.cluster(1) as cluster:
        port = session.ports("trex-voter run", "--http")["--http"]
        web = session.ports("trex-listener run", "--http")["--http"]
        service = "--service", "accounts:Accounts"
        cluster.start(
            "voter-1", "trex_paxos.voters", "run", "--id", "1", *service, "--http", port.address
        )
        session.start_listener(cluster, "--http", web.address, "--http-write", "--http-insecure")
        until(port.is_ready)
        _commands(session, f"--group {cluster.config_path}")
        until(web.is_ready)
        session.lines.update(line for line in ports.api(web) if "/v1/service/" in line)
        call = "POST /v1/service/deposit"
        session.request(web, call, body={"name": "ann", "amount": -1})
        session.request(web, call, body={})
        ports.monitor(session, port, LATE_METRICS)
    return session.lines


def _commands(session: Session, group: str) -> None:
    session.trex("shards init", group)
    session.trex("call")
    session.trex("call", "deposit ann 10")
    session.trex("call", "deposit ann --arg amount=-1", code=1)
    session.trex("shards", group)
    session.trex("shards balance", group)
    session.trex("shards cancel", group)
    session.trex("shards repair", f"{group} --yes")
    session.trex("service dump")
    session.trex("service rehearse", "accounts:Accounts")
    session.trex("status", code=None)
    session.trex("status", group, code=None)
    session.trex("upgrade")
    session.trex("upgrade raise")
    session.trex("snapshot save", "backup")
    session.trex("snapshot verify", "backup")
