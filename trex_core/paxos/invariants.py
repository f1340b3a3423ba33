"""Safety invariants, checked after every step, also in production.

A violation raises before any effect leaves the process, even under ``python -O``.

- I1. The committed slot never goes back. Slots are delivered in order, without a gap.
- I2. A voter's promise only rises.
- I3. Only a Prepare, an Accept or the voter's own candidacy raises the promise.
- I5. A step delivers exactly the slots that it commits, unless a snapshot replaces them.
- I6. No value is accepted at a ballot above the promise: accepting raises the promise too.
- I7. Only the voter that a ballot names uses that ballot, and for one value in each slot.
- I10. A step gives out a journal record for all that it promises, accepts, commits or installs.

These concern the set of voters (``eras``):

- I16. A candidate or leader has a seat in the current era, and a ballot of that era.
- I17. A leader proposes only in slots whose voters it knows.
- I18. A voter promises and accepts only ballots of the current era.
- I19. The eras follow from the committed slots alone.
- I20. Only a leader counts votes, and it commits only with a majority of the seats.

Source: the invariants up to I10 follow those of trex-paxos/trex-paxos-jvm on GitHub (Java,
Apache-2.0). They are restated for early Accepts, suffix Prepares, pre-vote and snapshots.
The numbers have gaps. Errors name these tags, so they are not numbered again.
"""

from __future__ import annotations

from trex_paxos.core import eras as era_rules
from trex_paxos.core.chain import genesis_of
from trex_paxos.core.eras import eras_after
from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.paxos.state import (
    AcceptRecord,
    Candidate,
    Config,
    Effects,
    Event,
    FixedRecord,
    Install,
    InstallRecord,
    Leader,
    LearnedRecord,
    PromiseRecord,
    Receive,
    Run,
    State,
    above,
    contiguous,
    overlay,
)
from trex_paxos.core.wire.messages import Accept, Accepted, Fetch, Heartbeat, Prepare, Promise


class InvariantViolation(BaseTrexError):  # noqa: N818 - the field's own word
    """A step broke a protocol rule.

    The process must exit without carrying out the step's effects.
    """


def check_step(config: Config, before: State, event: Event, after: State, effects: Effects) -> None:
    """Check the step in which ``event`` has led from ``before`` to ``after`` with ``effects``. If
    an invariant is broken, raises :class:`InvariantViolation`, which names the invariant.
    """
    if after is before:
        _require(not effects.records and not effects.fixed, "a step without change has no record")
    _check_promise(config, before, event, after, effects)
    _check_fixed(before, event, after, effects)
    if after.accepted is not before.accepted or effects.records:
        _check_accepted(before, after, effects)
    _check_role(config, before, after)
    if after.eras is not before.eras or after.fixed != before.fixed:
        _check_eras(config, before, event, after, effects)
    if effects.sends:
        _check_sends(before, after, effects)


def _require(holds: bool, what: str) -> None:
    if not holds:
        raise InvariantViolation(what)


def _check_promise(
    config: Config, before: State, event: Event, after: State, effects: Effects
) -> None:
    if after.promised == before.promised:
        return
    _require(after.promised > before.promised, "I2: the promise never decreases")
    role = after.role
    by_message = (
        isinstance(event, Receive)
        and isinstance(event.message, Prepare | Accept)
        and event.message.ballot == after.promised
        and event.message.ballot.voter == event.sender
    )
    by_standing = (
        isinstance(role, Candidate | Leader)
        and role.ballot == after.promised
        and role.ballot.voter == config.voter
    )
    _require(by_message or by_standing, "I3: only Prepare, Accept or standing moves the promise")
    _require(
        any(
            isinstance(record, PromiseRecord | AcceptRecord) and record.ballot == after.promised
            for record in effects.records
        ),
        "I10: a promise is journalled",
    )
    _require(
        _era(before) <= after.promised.era <= _era(after),
        "I18: only ballots of the era in force are promised or accepted",
    )


def _era(state: State) -> int:
    return 0 if state.eras is None else state.eras.now.number


def _check_eras(
    config: Config, before: State, event: Event, after: State, effects: Effects
) -> None:
    """Recompute which voters vote on which slots, and recount the votes, independently of
    ``algorithm``. Raises :class:`InvariantViolation` if the step disagrees.
    """
    eras, genesis = before.eras, before.genesis
    if type(event) is Install and event.slot > before.fixed:
        eras, genesis = event.eras, event.genesis
    for run in effects.fixed:
        genesis = genesis_of(run.values, genesis)
        eras = eras_after(eras, genesis, run.first, run.values)
    _require(after.eras == eras, "I19: who votes follows from what is fixed")
    if before.eras is None or not isinstance(event, Receive):
        return
    if isinstance(event.message, Accepted) and config.quorum is None:
        role, seats = before.role, before.eras.now.seats
        _require(isinstance(role, Leader), "I20: only a leader counts")
        for flight in role.flights if isinstance(role, Leader) else ():
            if flight.first <= after.fixed:
                votes = {event.sender, *flight.votes}
                held = sum(seat.id in votes for seat in seats)
                _require(2 * held > len(seats), "I20: what is counted has a majority of the seats")


def _check_fixed(before: State, event: Event, after: State, effects: Effects) -> None:
    if after.fixed == before.fixed:
        _require(not effects.fixed, "I5: nothing is delivered unless fixed moves")
        _require(after.chain == before.chain, "the chain moves with fixed only")
        return
    _require(after.fixed > before.fixed, "I1: the fixed slot never goes back")
    slot, chain = before.fixed, before.chain
    if type(event) is Install:
        slot, chain = event.slot, event.chain
        _require(
            any(type(r) is InstallRecord and r.slot == slot for r in effects.records),
            "I10: an installed snapshot is journalled",
        )
    for run in effects.fixed:
        _require(run.first == slot + 1, "I1: fixed slots are delivered in order, without a gap")
        _require(run.chain_before == chain, "the chain continues")
        _require(len(run.values) == len(run.chains) > 0, "each fixed slot has its chain")
        slot, chain = run.last, run.chains[-1]
    _require(slot == after.fixed, "I5: the last delivered slot is the fixed slot")
    _require(chain == after.chain, "the chain at the fixed slot is that of the last delivered")
    if effects.fixed:
        last = 0
        for record in effects.records:
            if type(record) is FixedRecord:
                last = record.last
            elif type(record) is LearnedRecord:
                last = record.first + len(record.values) - 1
        _require(last == after.fixed, "I10: what is fixed is journalled")


def _check_accepted(before: State, after: State, effects: Effects) -> None:
    slot = after.fixed
    for run in after.accepted:
        _require(bool(run.values), "no run is empty")
        _require(run.first > slot, "accepted runs are above fixed, ascending and disjoint")
        _require(run.ballot <= after.promised, "I6: an accept is a promise")
        slot = run.last
    held = before.accepted
    for record in effects.records:
        if type(record) is AcceptRecord:
            _require(
                _era(before) <= record.ballot.era <= _era(after),
                "I18: only ballots of the era in force are promised or accepted",
            )
            held = overlay(held, Run(record.first, record.ballot, record.values))
    _require(
        above(held, after.fixed) == after.accepted,
        "I10: what is held is what was held and what is journalled as accepted",
    )


def _check_role(config: Config, before: State, after: State) -> None:
    role = after.role
    if role is before.role and after.fixed == before.fixed and after.promised == before.promised:
        return
    if type(role) is Leader or type(role) is Candidate:
        _require(role.ballot == after.promised, "who stands or leads has promised no higher ballot")
        _require(
            role.ballot.era == _era(after)
            and (after.eras is None or after.eras.now.has(config.voter, config.incarnation)),
            "I16: who stands or leads has a seat in the era in force, and its ballot that number",
        )
        _require(role.ballot.voter == config.voter, "I7: a ballot is used by its voter only")
    if isinstance(role, Leader):
        if isinstance(before.role, Leader):
            _require(role.ballot == before.role.ballot, "a leader never changes its ballot")
        else:
            _require(
                isinstance(before.role, Candidate) and before.role.ballot == role.ballot,
                "a leader was candidate under the same ballot",
            )
        slot = after.fixed
        for flight in role.flights:
            _require(flight.first == slot + 1, "flights continue fixed without a gap")
            slot = flight.last
        _require(slot == role.next_slot - 1, "flights end at the last proposed slot")


def _check_sends(before: State, after: State, effects: Effects) -> None:
    role = after.role
    coming = after.eras.coming if after.eras is not None else None
    checked = None
    for send in effects.sends:
        if send.message is checked:  # the same message for the next voter
            continue
        match checked := send.message:
            case Accept():
                ballot, first, values = checked.ballot, checked.first, checked.values
                _require(
                    isinstance(role, Leader) and role.ballot == ballot, "only a leader sends Accept"
                )
                _require(
                    _held(after, first, values) or first <= after.fixed,
                    "a leader holds what it proposes",
                )
                last = first + len(values) - 1
                _require(
                    last <= after.fixed + era_rules.ERA_SLOTS
                    and (coming is None or last < coming.first),
                    "I17: a leader knows who votes on what it proposes",
                )
            case Accepted():
                ballot, first, last = checked.ballot, checked.first, checked.last
                _require(ballot <= after.promised, "I6: nothing is accepted above the promise")
                above_fixed = max(first, after.fixed + 1)
                held = contiguous(after.accepted, above_fixed, last, ballot)
                _require(
                    len(held) == max(0, last - above_fixed + 1),
                    "R4: what is voted for is held at that ballot",
                )
            case Prepare(ballot=ballot, first=first):
                _require(
                    isinstance(role, Candidate) and role.ballot == ballot == after.promised,
                    "R1: a Prepare's ballot is promised first",
                )
                _require(first > 0, "slots start at 1")
            case Promise(ballot=ballot, first=first, last=last, accepted=accepted):
                _require(ballot == after.promised, "R2: a promise is of the promised ballot")
                for pair in accepted:
                    held = contiguous(after.accepted, pair.first, pair.last, pair.ballot)
                    _require(
                        len(held) == pair.last - pair.first + 1,
                        "R2: a promise names exactly what is held",
                    )
                named = sum(pair.last - pair.first + 1 for pair in accepted)
                _require(
                    named == _slots_held(after, first, last or after.last_accepted),
                    "R2: a promise hides nothing that is held",
                )
            case Heartbeat(ballot=ballot) | Fetch(ballot=ballot):
                _require(
                    any(  # E6: at the end of an era, a leader uses its old ballot once more
                        isinstance(role, Leader | Candidate) and role.ballot == ballot
                        for role in (before.role, after.role)
                    ),
                    "only who leads or stands speaks under its ballot",
                )
            case _:
                pass


def _slots_held(after: State, first: int, last: int) -> int:
    return sum(max(0, min(run.last, last) - max(run.first, first) + 1) for run in after.accepted)


def _held(after: State, first: int, values: tuple[bytes, ...]) -> bool:
    """True if the state ``after`` holds exactly ``values`` from slot ``first``.

    The common case, a single run, is checked by identity.
    """
    for run in reversed(after.accepted):
        if run.first == first and run.values is values:
            return True
    return contiguous(after.accepted, first, first + len(values) - 1) == values
