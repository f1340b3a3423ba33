"""A tour of a real cluster of three voters: an operator's commands, and a voter's HTTP ports."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.helpers.waiting import until
from tests.released.survey import ports
from tests.released.survey.session import Session, options

LATE_METRICS = ("trex_snapshot_age_seconds",)


def lines(checkout: Path) -> set[str]:
    session = Session(checkout)
    with session.cluster(3) as cluster:
        opened = session.ports("trex-voter run", "--http", "--health")
        cluster.start("voter-1", "trex_paxos.voters", "run", "--id", "1", *options(opened))
        cluster.start_voters()
        session.trex("config put", "colour green")
        session.trex("members join", "older")  # a voter's status counts only rings with members
        # The row of a voter that does not answer has other keys.
        until(lambda: _all_answer(session))
        _operations(session)
        for port in opened.values():
            ports.monitor(session, port, LATE_METRICS)
        session.trex("leader handover")
        _change_voters(session, cluster)
        _recover(session, cluster)
    return session.lines


def _all_answer(session: Session) -> bool:
    rows = session.trex("status", code=None, keep=False) or ()
    return sum(bool(row.get("applied")) for row in rows) == 3


def _operations(session: Session) -> None:
    Path("no-snapshot").write_text("text")
    session.trex("status", code=None)
    session.trex("doctor", "--seconds 1.2", code=None)
    session.trex("leader")
    session.trex("voters")
    session.trex("upgrade")
    session.trex("upgrade status")
    session.trex("upgrade raise")
    session.trex("snapshot", "--voter 1")
    session.trex("snapshot save", "backup")
    session.trex("snapshot verify", "backup")
    session.trex("snapshot verify", "no-snapshot", code=3)
    if session.has("trex snapshot restore"):
        session.trex("config put", "colour red")
        session.trex("members join", "newer")
        session.trex("snapshot restore", "backup --dry-run", code=1)
        session.trex("snapshot restore", "backup --members --yes")


def _change_voters(session: Session, cluster: Any) -> None:
    if not session.has("trex voters add"):
        return
    added, replacement = cluster.add_voter(), cluster.add_voter()
    for voter in (added, replacement):
        cluster.voter(voter).wait_for_line("voter.ready", 60)
    session.trex("voters add", cluster.client_address(added))
    session.trex("voters replace", f"{added} --by {cluster.client_address(replacement)}")
    session.trex("voters remove", str(replacement))


def _recover(session: Session, cluster: Any) -> None:
    if not session.has("trex-voter recover"):
        return
    for child in cluster.children.values():
        child.kill()
    session.trex("recover", "--id 1", code=1, program="trex-voter")
    session.trex("recover", "--id 1 --accept-loss", program="trex-voter")
