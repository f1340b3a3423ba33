"""Decides what a dormant voter reveals, and when an admin may put its recovery to use.

A recovery is *dormant* until its first change of voters, which *wakes* it. From then on it is
*established*, and replaces every lower generation. The rules are in :mod:`trex_core.recovery`. This
module is separate from that one, because clients need it.

``found`` always means the statuses of all voters that answered, and ``new`` the statuses of those
that an admin wants to add.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from msgspec.structs import replace

from trex_paxos.core.addresses import with_port
from trex_paxos.core.eras import GENERATION_SLOTS, generation_of, is_dormant
from trex_paxos.core.wire.messages import NO_BALLOT, Dormancy, Era, Eras, Status, VoterRequest


class Disk(NamedTuple):
    """A voter's disk, and the voters according to that disk."""

    voter: int
    incarnation: int
    eras: Eras | None


def dormancy_of(status: Status) -> Dormancy | None:
    """The dormant recovery that a voter has, if any. A voter of 0.14.0 shows it in its eras."""
    if status.eras is None or not is_dormant(status.eras):
        return status.dormancy
    era = status.eras.now
    is_own = era.has(status.voter, status.incarnation)
    return Dormancy(era.first - 1, era.slot, era.voters[0], is_own)


def shown(status: Status) -> Status:
    """``status`` as its voter reports it. A dormant voter hides its leader, eras and slots, because
    a client of 0.14.0 would follow them (IP10)."""
    if not is_dormant(status.eras):
        return status
    return replace(
        status,
        role="dormant",
        dormancy=dormancy_of(status),
        eras=None,
        leader=0,
        ballot=NO_BALLOT,
        promised=NO_BALLOT,
        first_slot=0,
        last_accepted=0,
        fixed=0,
        applied=0,
        complete=0,
        snapshot_slot=0,
    )


def is_replaced(status: Status, known: Eras | None) -> bool:
    """True if a voter has missed the recovery that a client has seen in ``known`` (IP6)."""
    return status.eras is not None and generation_of(status.eras) < generation_of(known)


def goes_back(dormancy: Dormancy | None) -> bool:
    """True for a recovery that was made with ``--go-back``."""
    return dormancy is not None and dormancy.had >= dormancy.slot


def had(status: Status) -> int:
    """The last slot of a voter's data. A dormant recovery has only the data that it was made from,
    and one that goes back claims none: the result is then 0."""
    if dormancy := dormancy_of(status):
        return 0 if goes_back(dormancy) else dormancy.had
    return status.last_accepted if status.complete is None else status.complete


def dormant_slot(status: Status) -> int:
    """The slot of a voter's dormant recovery; 0 if it has none."""
    dormancy = dormancy_of(status)
    return dormancy.slot if dormancy else 0


def has_copied(status: Status, slot: int) -> bool:
    """True if a voter has the recovery at ``slot``, or has gone beyond it."""
    return max(dormant_slot(status), status.fixed) >= slot


def is_in_use(status: Status, slot: int) -> bool:
    """True if a voter shows that the recovery at ``slot`` is established."""
    return not dormancy_of(status) and generation_of(status.eras) == slot // GENERATION_SLOTS


def why_alive(found: Collection[Status], stopped: Collection[Disk] = ()) -> str:
    """Why the cluster needs no recovery (IP7); "" if nothing shows that. ``stopped`` are disks of
    voters that could be started."""
    for each in found:
        if each.leader and not dormancy_of(each):
            return f"The cluster works: voter {each.leader} leads"
    disks = (*stopped, *(Disk(each.voter, each.incarnation, each.eras) for each in found))
    # A file that a disk has saved before it became dormant cannot be started.
    dormant = {disk[:2]: generation_of(disk.eras) for disk in disks if is_dormant(disk.eras)}
    current = (disk for disk in disks if generation_of(disk.eras) >= dormant.get(disk[:2], 0))
    awake = {disk[:2]: disk.eras.now for disk in current if disk.eras and not is_dormant(disk.eras)}
    era = max(awake.values(), key=lambda era: era.number, default=None)
    if era is not None and 2 * len(era.disks & awake.keys()) > len(era.seats):
        return "A majority of the voters has its data"
    return ""


def why_no_majority(ids: Collection[int], listed: Collection[int]) -> str:
    """Why the voters ``ids`` are too few to wake a recovery, if a cluster file has the voters
    ``listed`` (IP10); "" if they are enough."""
    others = [str(each) for each in listed if each not in ids]
    if (lacking := len(others) - (len(listed) - 1) // 2) <= 0:
        return ""
    names = ", ".join(others)
    return f"A recovery needs a majority in one step. Also add {lacking} of the voters {names}"


def is_invitation(request: VoterRequest, era: Era) -> bool:
    """True if ``request`` only lets its voters copy the dormant recovery with the era ``era``."""
    return min(request.learned, default=0) < era.first - 1


def is_ordinary(leader: Status, new: Collection[Status]) -> bool:
    """True if ``leader`` knows a leader, and ``new`` are just further disks for its cluster."""
    if not leader.leader or leader.eras is None or dormancy_of(leader):
        return False
    era = leader.eras.now
    return not any(dormancy_of(each) or era.has(each.voter, each.incarnation) for each in new)


def to_wake(found: Collection[Status], new: Collection[Status]) -> Status | None:
    """The voter with the highest dormant recovery, to which ``new`` are to be added. None if adding
    them is an ordinary change."""
    established = max(
        (generation_of(each.eras) for each in found if not dormancy_of(each)), default=0
    )
    # A dormant voter of an established generation, or of a lower one, will follow by itself.
    waiting = [each for each in found if dormant_slot(each) > established * GENERATION_SLOTS]
    if not waiting or any(is_ordinary(each, new) for each in found):
        return None
    return max(waiting, key=lambda each: (dormant_slot(each), _is_own(each)))


def _is_own(status: Status) -> bool:
    return status.dormancy is not None and status.dormancy.is_own


def _unasked_rivals(recovered: Status, found: Collection[Status]) -> str:
    """The working voters that ``recovered`` reports; "" if the admin has reached any of them. That
    voter's own status is newer than the report, which stays for some seconds after those voters
    have lost their majority."""
    seats = filter(None, (each.seat for each in found))
    asked = {f"voter {seat.id} at {with_port(seat.host, seat.client_port)}" for seat in seats}
    return ", ".join(recovered.rivals) if asked.isdisjoint(recovered.rivals) else ""


def why_not_wake(
    recovered: Status,
    new: Collection[Status],
    found: Collection[Status],
    listed: Collection[int],
    *,
    only_adds: bool = True,
    go_back: bool = False,
) -> str:
    """Why ``new`` must not be added to the voter ``recovered`` (IP7, IP10); "" if they may.
    ``listed`` are the voters of the admin's cluster file. ``only_adds`` is false if the admin also
    wants to remove voters. ``go_back`` is the admin's consent to a recovery that goes back."""
    voter = recovered.voter
    if why := why_alive(found):
        return (
            f"{why}, so the dormant recovery of voter {voter} is not needed. Format that voter, "
            f"and run `trex voters replace {voter}`"
        )
    # It may have been abandoned long ago, and no comparison of data would stop it.
    if goes_back(dormancy_of(recovered)) and not go_back:
        return (
            "To keep the cluster's newest data, start the other voters, because the recovery of "
            f"voter {voter} goes back to older data. Once they have a leader, format voter {voter} "
            f"and run `trex voters replace {voter}`. If too few are left, see "
            "docs/recovery.md#abandon-a-recovery. To discard every later write instead, including "
            "those since the recovery was made, run `trex voters add` with --go-back"
        )
    if rivals := _unasked_rivals(recovered, found):
        return (
            f"The cluster works, with these voters from before the recovery: {rivals}. Adding "
            f"voters would make a second cluster. To keep the working one, stop voter {voter}. To "
            "replace it, stop its voters, and repeat this command after 10 seconds"
        )
    if not only_adds:
        return f"Voter {voter} holds a dormant recovery. Put it to use with `trex voters add` first"
    best = max(found, key=had)
    if had(best) > had(recovered) > 0:  # a recovery that goes back has 0
        return f"Voter {best.voter} has more data. Stop it, and run `trex-voter recover` there"
    if not _is_own(recovered):
        return (
            f"Voter {voter} has only a copy of the newest recovery. Start the recovered voter. If "
            f"that is lost, stop voter {voter}, and run `trex-voter recover` there"
        )
    if any(each.voter == voter and each.incarnation != recovered.incarnation for each in new):
        return f"A new voter has the id {voter}, as the recovered voter has. Leave it out"
    return why_no_majority({voter, *(each.voter for each in new)}, listed)
