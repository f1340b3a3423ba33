"""Whether ``trex status``, ``trex doctor``, ``/readyz`` and the alerts agree about one fault.

Nodes are named as the tools name them: "voter 3", "listener web". Each function returns in what
two tools contradict each other, and "" if they agree.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from trex_paxos.health.evidence.majority import Health
from trex_paxos.health.show import doctor

DOWN = ("TrexVoterDown", "TrexListenerDown")
NOT_READY = ("TrexVoterNotReady", "TrexListenerNotReady")


def essence(judged: Health, restarting: Collection[str]) -> tuple[object, ...]:
    """Compare status and dashboard: the leader, whether writes fail, and which voters are unusable.
    Status checks once, so it cannot know that a running voter has been ``restarting``."""
    return (
        judged.leader,
        judged.writes is False,
        {f"voter {each.voter}" for each in judged.voters if not each.counts}.union(restarting),
    )


def probes_differ(judged: Health, unready: set[str], harmed: Collection[str]) -> str:
    """Compare ``/readyz`` with the verdict. Each voter answers for itself, and cannot know whether
    the leader receives its messages."""
    voters = {f"voter {each.voter}": each for each in judged.voters}
    if wrong := {name for name, each in voters.items() if each.is_silent} - unready:
        return f"ready, though silent: {sorted(wrong)}"
    if judged.writes is False and len(voters.keys() - unready) >= judged.majority:
        return f"writes fail, though only {sorted(unready)} are not ready"
    wrong = {
        name for name in unready if (voters[name].counts if name in voters else name not in harmed)
    }
    if judged.writes and wrong:
        return f"not ready, though nothing is wrong with them: {sorted(wrong)}"
    return ""


def alerts_differ(
    judged: Health,
    unready: set[str],
    alerts: Mapping[str, set[str]],
    expected: str,
    harmed: Collection[str],
) -> str:
    """The conditions of the alerts against the judgement and ``/readyz``. The ``expected`` alert
    must name all ``harmed`` nodes."""
    if judged.writes is not None and judged.writes == ("TrexNoMajority" in alerts):
        return f"writes: {judged.writes}, alerts: {sorted(alerts)}"
    if unready != {name for alert in DOWN + NOT_READY for name in alerts.get(alert, ())}:
        return f"not ready: {sorted(unready)}, alerts: {alerts}"
    silent = {f"voter {each.voter}" for each in judged.voters if each.is_silent}
    if not alerts.get("TrexVoterDown", set()) <= silent:
        return f"silent: {sorted(silent)}, alerts: {alerts}"
    if expected and not (expected in alerts and alerts[expected].issuperset(harmed)):
        return f"no {expected} for {sorted(harmed)}, alerts: {alerts}"
    return ""


def doctor_differs(judged: Health, found: Mapping[str, Any], harmed: Collection[str]) -> str:
    """What the doctor ``found`` against the judgement. It must name all ``harmed`` nodes."""
    if (found["exit"] == doctor.NO_LEADER) == bool(judged.leader):
        return f"the doctor exits with {found['exit']}, and the leader is {judged.leader}"
    if found["exit"] == doctor.ALL_WELL and not all(each.counts for each in judged.voters):
        return "the doctor finds all well, though a voter is no help"
    if missed := set(harmed) - set(found["named"]):
        return f"the doctor does not name {sorted(missed)}"
    return ""
