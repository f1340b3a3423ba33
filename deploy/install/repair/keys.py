"""Rotating the encryption keys: ``rotate_keys``."""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import Any, Final

from repair import checks, files, machines, rings, ssh, trex, uploads
from repair.cluster_file import ClusterFile
from repair.console import Refusal, RepairError, refuse_unless_confirmed, say, to_do

_PLAN: Final = "rotate-keys"
WAIT_S: Final = 120
"""How long the processes may take to report a step. Listeners report every 20 s."""
POLL_S: Final = 2


@dataclass
class Rotation:
    """The numbers of the keys that must go, for the voter key and for the stream key."""

    old: dict[str, list[int]]


def rotate_keys(*, asks: bool) -> None:
    """Take the steps of a rotation until no process has any of today's keys."""
    cluster = ClusterFile.read()
    checks.working_cluster(cluster, helps_after_theft=True)
    checks.require_credentials(cluster.voters.values())
    for voter in cluster.voters.values():
        ssh.require_reachable(voter.host, f"Repair, replace or remove voter {voter.id} first.")
    machines.review(cluster.voters.values(), (), asks=asks)
    rings.take_from(cluster.voters.values())  # again, because the question may have waited long
    plan = files.load_plan(_PLAN, Rotation)
    is_resumed, keys = plan is not None, _key_numbers()
    plan = plan or Rotation(keys)
    files.save_plan(_PLAN, plan)

    left_behind: set[str] = set()
    if is_resumed or any(len(numbers) > 1 for numbers in keys.values()):
        _deliver(cluster, left_behind)  # the last step may not have reached everybody
    while due := [ring for ring, now in _key_numbers().items() if {*now} & {*plan.old[ring]}]:
        say("Taking the next step of the rotation.")
        trex.rows("keys", "rotate", "--ring", due[0] if len(due) == 1 else "both")
        _deliver(cluster, left_behind)
    files.drop_plan(_PLAN)
    say("The keys have been replaced.")
    to_do(f"Update your offline copy of {files.CLUSTER}.")
    if is_resumed:
        to_do(
            "This finished an earlier rotation. If keys were stolen after it began, rotate again."
        )
    for process in sorted(left_behind):
        to_do(f"Use `send` to update {process}, and restart it. Skip this if it was stolen.")


def replace_at_once() -> None:
    """Give the operator new keys while no voter has any data, and so none can say which keys are
    current. The operator's copy may have keys that were replaced after a theft."""
    authority = rings.authority()
    for name in ("voter", "stream"):
        old = set(getattr(authority.keys, name).keys)
        while old & set(getattr(authority.keys, name).keys):
            authority.rotate(files.CLUSTER, voter=name == "voter", stream=name == "stream")
    say("No disk has survived, so the encryption keys have been replaced.")
    to_do(f"Update your offline copy of {files.CLUSTER}.")


def _key_numbers() -> dict[str, list[int]]:
    numbers: dict[str, list[int]] = {}
    for row in trex.rows("keys", "show"):
        numbers.setdefault(row["ring"], []).append(row["epoch"])
    return numbers


def _deliver(cluster: ClusterFile, left_behind: set[str]) -> None:
    """Send the voters their keys, and wait until all processes use them. The listeners that the
    operator gives up are added to ``left_behind``, and are not awaited again."""
    for voter in cluster.voters.values():
        uploads.upload(voter.host, None, [machines.Delivery.of(voter)])
    say("Waiting until every voter and listener has the keys.")
    until_s = time.monotonic() + WAIT_S
    while gaps := {
        process: why
        for process, why in _gaps(trex.rows("keys", "show")).items()
        if process not in left_behind
    }:
        if time.monotonic() < until_s:
            time.sleep(POLL_S)
            continue
        lines = [f"{process}: {why}." for process, why in gaps.items()]
        paused = "The rotation has paused at a safe point, because some processes lack the keys."
        if any(process.startswith("voter") for process in gaps):
            raise RepairError("\n".join([paused, *lines]))
        warning = "A listener that is left behind may stop receiving changes."
        refusal = Refusal("listeners", "\n".join([paused, *lines, warning]))
        refuse_unless_confirmed(cluster.id, [refusal])
        left_behind.update(gaps)


def _gaps(rows: list[dict[str, Any]]) -> dict[str, str]:
    """The processes that are not known to have the newest step, each with the reason."""
    gaps: dict[str, str] = {}
    for row in rows:
        if row["gaps"] is None:
            return {"voters": ". ".join(row["doubts"])}
        gaps |= {gap["process"]: gap["why"] for gap in row["gaps"]}
        if row["doubts"]:
            gaps["any listener that has not reported"] = " ".join(row["doubts"]).rstrip(".")
    return gaps
