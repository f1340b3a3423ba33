"""The sentences on replicas that have not been compared, or cannot be.

The absence of an alarm does not prove that replicas agree. ``trex status`` and the doctor therefore
say what the voters have left uncompared, and why. The module ``divergence`` reports the differences
that the voters have found.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from trex_paxos.core.monitoring.alarms import one_line
from trex_paxos.core.wire.messages import ComparedSoFar, Status
from trex_paxos.dashboard.health.rules import listed

TEXT_BYTES_MAX: Final = 2000
"""Maximum length at which a voter's versions, or its reason for not comparing states, are shown."""


class Uncompared(NamedTuple):
    """Which replicas are not compared for divergence, and what to do.

    ``words`` begins in lower case. ``is_lasting`` is True if waiting will not help.
    """

    words: str
    advice: str
    is_lasting: bool = True


def gaps(statuses: Mapping[int, Status]) -> list[Uncompared]:
    """Why the states of these voters are not known to be equal at their newest slot. Empty if there
    is no such reason. While a voter reports a divergence, a comparison that is only late is left
    out."""
    compared = {voter: each.compared for voter, each in statuses.items() if each.compared}
    if lasting := [*_without_hash(statuses, compared), *_apart(compared)]:
        return lasting
    if any(each.divergence for each in statuses.values()):
        return []
    return list(_behind(statuses, compared))


def _without_hash(
    statuses: Mapping[int, Status], compared: Mapping[int, ComparedSoFar]
) -> Iterator[Uncompared]:
    voters: dict[str, list[int]] = {}
    for voter, each in compared.items():
        if statuses[voter].snapshot_error:
            why = "That needs a snapshot, and none can be written. Repair that first."
            voters.setdefault(why, []).append(voter)
        elif each.why_not:
            voters.setdefault(one_line(each.why_not, TEXT_BYTES_MAX), []).append(voter)
    for why, ids in voters.items():
        yield Uncompared(f"the state of {listed(ids)} is not compared, only the results", why)


def _apart(compared: Mapping[int, ComparedSoFar]) -> Iterator[Uncompared]:
    """One sentence for each set of voters whose states cannot be compared with those of the same
    other voters."""
    sides: dict[tuple[int, ...], list[int]] = {}
    for voter, each in sorted(compared.items()):
        if each.apart:
            sides.setdefault(each.apart, []).append(voter)
    for others, voters in sides.items():
        if list(others) < voters and sides.get(tuple(voters)) == list(others):
            continue  # already reported for the other side
        what = "results and states" if compared[voters[0]].results_apart else "states"
        yield Uncompared(
            f"the {what} of {listed(voters)} are not compared with those of {listed(others)}: "
            + _other_versions(compared, sorted([*voters, *others])),
            "A difference between them may stay unseen. This is fine during an upgrade. Finish it, "
            "so that all voters run the same versions.",
        )


def _other_versions(compared: Mapping[int, ComparedSoFar], voters: list[int]) -> str:
    versions = {voter: set(compared[voter].versions) for voter in voters if voter in compared}
    common = set.intersection(*versions.values())
    having: dict[str, list[int]] = {}
    for voter, each in versions.items():
        if own := ", ".join(sorted(each - common)):
            having.setdefault(one_line(own, TEXT_BYTES_MAX), []).append(voter)
    if not having:
        return "they run different versions of the service's class or of TRex"
    each_side = "; ".join(f"{own} at {listed(ids)}" for own, ids in having.items())
    return f"their snapshots depend on versions that differ ({each_side})"


def _behind(
    statuses: Mapping[int, Status], compared: Mapping[int, ComparedSoFar]
) -> Iterator[Uncompared]:
    behind = [voter for voter, each in compared.items() if each.states < statuses[voter].applied]
    if behind:
        slot = min(compared[voter].states for voter in behind)
        when = f"after slot {slot:,}" if slot else "yet"
        yield Uncompared(
            f"the state of {listed(behind)} has not been compared with a majority {when}",
            "Voters do that by themselves, soonest when writes pause. To do it now, pause the "
            "writes and run `trex snapshot --voter N` for each voter.",
            is_lasting=False,
        )
