"""Checkers for locks, elections and transactions, both in log order and in time.

They use the rows that commands leave behind and what clients believe. They do not use the queues of
``claims``.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

from trex_paxos.core.metadata.commands import Claim, Lease
from trex_paxos.core.metadata.machine import MetadataMachine

Place = tuple[str, str]
"""The kind and the name of what is claimed."""

PAIR: Final = ("pair/a", "pair/b")
"""Transactions count both keys up together, each from what it has read."""


class Violation(AssertionError):  # noqa: N818 - a finding, not an error of the program
    """A guarantee of the system was violated in a simulated world."""


class Hold(NamedTuple):
    """A client is sure that it holds a claim on ``lease`` up to ``until``, in true time, and that
    there are at most ``room`` holders at once."""

    lease: int
    until: int
    room: int


class Judge:
    """Checks these rules: there are never two exclusive holders, in the state or in what clients
    believe; tokens increase; the queue is served in order, and no client waits that could hold;
    nothing outlives its lease; no write is accepted after a write of a newer holder; a transaction
    is applied atomically, to the state that it compared."""

    def __init__(self) -> None:
        self.slot = 0
        """The newest slot judged."""
        self.grants: dict[Place, list[int]] = {}
        """The tokens of each place, as they were granted."""
        self.holding: dict[Place, dict[str, Hold]] = {}
        """By who holds it."""
        self.written: dict[Place, list[int]] = {}
        """The tokens of the writes that a resource let pass, in their order."""
        self.count = 0
        """How often the pair was counted up."""

    # --- in the order of the log ------------------------------------------------------------

    def on_slot(self, slot: int, machine: MetadataMachine) -> None:
        """``machine`` has applied ``slot``."""
        if slot <= self.slot:
            return
        self.slot = slot
        state = machine.state
        if state.slot != slot:
            return  # no command was applied there
        places = set()
        for change in machine.changes:
            row = change.new or change.old
            if isinstance(row, Claim):
                places.add((row.kind, row.name))
                if isinstance(change.new, Claim) and change.new.token:
                    self._granted(slot, change.new)
        for place in sorted(places):
            rows = state.claims.rows.values()
            self._queue(place, [row for row in rows if (row.kind, row.name) == place], state.leases)
        written = {change.key: change.new for change in machine.changes if change.key in PAIR}
        if written:
            self.count += 1
            values = [getattr(written.get(key), "value", None) for key in PAIR]
            if values != [str(self.count)] * len(PAIR):
                raise Violation(
                    f"slot {slot} leaves {values} in a pair that was to be {self.count}"
                )

    def _granted(self, slot: int, claim: Claim) -> None:
        tokens = self.grants.setdefault((claim.kind, claim.name), [])
        alone = claim.permits == 1 and not claim.shared
        if claim.token != slot or (tokens and tokens[-1] + alone > slot):
            raise Violation(f"slot {slot} grants {claim}, after tokens {tokens[-3:]}")
        tokens.append(slot)

    def _queue(self, place: Place, claims: list[Claim], leases: Collection[Lease]) -> None:
        claims.sort(key=lambda claim: claim.id)
        holding = [claim for claim in claims if claim.token]
        waiting = [claim for claim in claims if not claim.token]
        if not _fit(holding):
            raise Violation(f"{place} is held at once by {holding}")
        if [*holding, *waiting] != claims:
            raise Violation(f"{place}: somebody was overtaken: {claims}")
        if waiting and _fit([*holding, waiting[0]]):
            raise Violation(f"{place}: {waiting[0]} waits for nobody")
        if dead := [claim for claim in claims if claim.lease not in leases]:
            raise Violation(f"{place}: {dead} outlive their leases")

    # --- in true time -----------------------------------------------------------------------

    def on_hold(self, who: object, place: Place, hold: Hold, now: int) -> None:
        """From ``now`` on, ``who`` is sure that it has ``hold``."""
        held = self.holding.setdefault(place, {})
        held[str(who)] = hold
        sure = {name: hold for name, hold in held.items() if hold.until > now}
        if len(sure) > min((hold.room for hold in sure.values()), default=1):
            raise Violation(f"{place} is granted twice at {now}: {sure}")

    def on_release(self, who: object, place: Place) -> None:
        """``who`` no longer counts on ``place``."""
        self.holding.get(place, {}).pop(str(who), None)

    def on_expired(self, lease: int, now: int) -> None:
        """The leader has ended ``lease``."""
        for place, held in self.holding.items():
            for who, hold in held.items():
                if hold.lease == lease and hold.until > now:
                    raise Violation(f"{who} is sure of {place} at {now}, and it is over: {hold}")

    def on_written(self, place: Place, token: int) -> None:
        """The resource that ``place`` protects accepted a write with ``token``."""
        self.written.setdefault(place, []).append(token)

    def check_writes(self) -> None:
        """After the whole log is checked: each writer had been granted the claim, and no write of
        an older holder followed a write of a newer one."""
        for place, tokens in self.written.items():
            turns = {token: turn for turn, token in enumerate(self.grants.get(place, ()))}
            order = [turns[token] for token in tokens]
            if order != sorted(order):
                raise Violation(f"{place}: a former holder has written: {tokens}")


def _fit(claims: list[Claim]) -> bool:
    """Whether these may hold together."""
    return len(claims) <= claims[0].permits if not _shared(claims) else True


def _shared(claims: list[Claim]) -> bool:
    return all(claim.shared for claim in claims)
