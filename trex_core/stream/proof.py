"""Authenticates the slots on the stream: a slot is accepted only if a voter's signature proves it.

Anyone who has the stream key can multicast anything, but cannot sign as a voter. Voters sign
*tips*, each of which is a slot number and the hash chain at that slot. Slots arrive in *runs* of
consecutive slots, and each run carries the chain before its first slot. A verified tip therefore
proves the run that ends at its slot, that run proves the previous run, and so on backwards,
regardless of arrival order and of how the slots were split into datagrams. A forged run proves
nothing and does not affect other runs. Unproven runs wait in a bounded buffer, and their slots are
requested again as if they had been lost.

This module does no I/O and reads no clock. ``wire.crypto`` verifies the signatures.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.chain import FixedRun, chain_run
from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.wire.address_marks import marked
from trex_paxos.core.wire.messages import Ballot, SignedTip, StreamRun, StreamTip

PENDING_SLOTS_MAX: Final = 8192
"""Maximum number of slots that wait for a proof; the oldest runs are dropped first."""
PENDING_BYTES_MAX: Final = 8 << 20
"""Maximum bytes of values that wait for a proof."""
ANCHORS_MAX: Final = 8192
"""Maximum number of proven chain values kept; the oldest are dropped first."""
TIPS_MAX: Final = 8192
"""Maximum number of verified tips (signed pairs of a slot and its hash) kept, to compare with later
ones and to serve to others.
"""

Verify = Callable[[int, Ballot, int, bytes, bytes], bool]
"""A callback that checks a voter's signature of a committed slot and its hash, given voter, ballot,
slot, chain and signature.
"""


class ContradictionError(BaseTrexError):
    """Voters' signatures contradict each other or the listener's data.

    ``slot`` would have both ``chains``, of which the first is the chain that this listener holds.
    ``tips``, signed pairs of a slot and its hash chain, are the evidence: they are at that slot, or
    their chain passes through that slot. The applied state may be wrong, and no further input can
    be trusted.
    """

    def __init__(self, slot: int, chains: tuple[bytes, bytes], tips: tuple[SignedTip, ...]) -> None:
        signed = ", ".join(f"voter {tip.voter} for slot {tip.slot}" for tip in tips)
        super().__init__(
            f"The cluster contradicts itself, or the store of this listener. At slot {slot}, this "
            f"listener's hash chain is {chains[0].hex()}, but according to the signatures "
            f"({signed}) it is {chains[1].hex()}. One of the two histories is wrong, so the "
            "listener has stopped. Before you restart it, find out which voter was restored from a "
            "backup or reformatted, or has a damaged disk."
        )
        self.slot = slot
        self.chains = chains
        self.tips = tips

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.slot, self.chains, self.tips), vars(self)


def tip_of(message: StreamRun | StreamTip) -> SignedTip:
    """The signed tip (a committed slot and its hash) in ``message``. The result includes the
    address mark, which identifies the signer's cluster file, if that was signed too.
    """
    if isinstance(message, StreamTip) and message.digest.mark:
        return SignedTip(
            message.tip_slot,
            message.tip_chain,
            marked(message.digest.mark),
            message.signer,
            message.digest.tip_signature,
        )
    return SignedTip(
        message.tip_slot, message.tip_chain, message.ballot, message.signer, message.signature
    )


class _Unproven:
    __slots__ = ("bytes", "chains", "last", "run", "sender")

    def __init__(self, sender: int, run: StreamRun, chains: tuple[bytes, ...]) -> None:
        self.sender = sender
        self.run = run
        self.chains = chains
        self.last = run.first + len(run.values) - 1
        self.bytes = sum(map(len, run.values))


class Proof:
    """Tracks which slots of the stream are proven, by voters' signatures and the hash chain, for
    one follower. ``verify`` checks a signature, which is expensive; ``count`` increments a named
    counter.
    """

    def __init__(self, verify: Verify, count: Callable[[str], None]) -> None:
        self._verify = verify
        self._count = count
        self._anchors: dict[int, bytes] = {}
        """Slot -> the proven chain there."""
        self._tips: dict[int, SignedTip] = {}
        self.newest: SignedTip | None = None
        """The highest tip that was verified."""
        self._waiting: dict[tuple[int, bytes, bytes], _Unproven] = {}
        self._covering: dict[int, dict[tuple[int, bytes, bytes], None]] = {}
        """For each slot, the waiting runs that contain the slot."""
        self._slots = self._bytes = 0
        self._done = 0

    def done(self, slot: int) -> None:
        """Record that everything up to ``slot`` was delivered and needs no proof any more."""
        news, self._done = range(self._done + 1, slot + 1), slot
        # This is called often, and all waiting runs may be forged: never scan all of them.
        covering = self._covering
        slots = news if len(news) < len(covering) else [each for each in covering if each in news]
        for last in slots:
            for key in [key for key in covering.get(last, ()) if self._waiting[key].last <= slot]:
                self._drop(key)

    def begin(self, slot: int, chain: bytes) -> None:
        """Record that the follower already has everything up to ``slot``, from its DuckDB file or a
        snapshot. Voters' signatures must agree with ``chain``, the chain there.
        """
        self._anchor(slot, chain)

    def delivered(self, run: FixedRun) -> None:
        """Record that the slots of ``run`` were delivered. They are proven, so every hash that a
        voter signs later must agree with their hash chain. Raises :class:`ContradictionError` if
        another hash is proven for one of these slots.
        """
        for slot, chain in enumerate(run.chains, run.first):
            self._anchor(slot, chain)

    def tip(self, tip: SignedTip) -> bool:
        """Verify and remember ``tip``, a voter's signed statement of a committed slot and its hash.

        Returns False if the signature is invalid. Raises :class:`ContradictionError` if another
        hash is proven for that slot.
        """
        known = self._tips.get(tip.slot)
        if known is not None and (known.chain, known.signature) == (tip.chain, tip.signature):
            return True
        if not self._verify(tip.voter, tip.ballot, tip.slot, tip.chain, tip.signature):
            self._count("dropped_signature")
            return False
        if known is not None and known.chain != tip.chain:
            raise ContradictionError(tip.slot, (known.chain, tip.chain), (known, tip))
        self.compare(tip.slot, tip.chain, tip)
        if known is None:
            if len(self._tips) >= TIPS_MAX:
                del self._tips[next(iter(self._tips))]
            self._tips[tip.slot] = tip
            if self.newest is None or tip.slot > self.newest.slot:
                self.newest = tip
        return True

    def compare(self, slot: int, chain: bytes, tip: SignedTip) -> None:
        """Check the claim that ``slot`` has ``chain``, which the verified ``tip`` makes directly or
        through its chain. Raises :class:`ContradictionError` if another chain is proven there."""
        held = self._anchors.get(slot)
        if held is None or held == chain:
            return
        other = self._tip_from(slot)
        tips = (tip,) if other is None or other == tip else (other, tip)
        raise ContradictionError(slot, (held, chain), tips)

    def _tip_from(self, slot: int) -> SignedTip | None:
        above = min((each for each in self._tips if each >= slot), default=None)
        return self._tips[above] if above is not None else None

    def tip_within(self, first: int, last: int) -> SignedTip | None:
        """The highest verified tip (a signed slot and its hash) for a slot from ``first`` to
        ``last``; None: there is none.
        """
        slot = max((each for each in self._tips if first <= each <= last), default=None)
        return self._tips[slot] if slot is not None else None

    def waits(self, run: StreamRun) -> bool:
        """True if the last slot of ``run`` waits for a proof. If so, the tip (signed slot and hash)
        that ``run`` carries is worth verifying, even if only a part of the run waits, or the same
        run with another tip.
        """
        return run.first + len(run.values) - 1 in self._covering

    def alone(self, sender: int, run: StreamRun) -> list[tuple[int, StreamRun]] | None:
        """The fast path of :meth:`proven`, for a follower that misses nothing.

        Applies if no other slots wait, and ``run`` ends at its own, still unverified tip (the
        signed slot and hash that it carries). Returns ``[(sender, run)]`` if the signature is
        valid, an empty list if not, and None if the fast path does not apply.
        """
        last = run.first + len(run.values) - 1
        if self._waiting or run.tip_slot != last or last <= self._done:
            return None
        if any(slot in self._anchors for slot in range(run.first, last + 1)):
            return None
        if chain_run(run.chain_before, run.first, run.values)[-1] != run.tip_chain:
            return None
        if not self.tip(tip_of(run)):
            self._wait(sender, run)
            return []
        self._anchor(last, run.tip_chain)
        self._anchor(run.first - 1, run.chain_before)
        return [(sender, run)]

    def proven(
        self, heard: list[tuple[int, StreamRun]], tips: list[tuple[int, bytes]]
    ) -> list[tuple[int, StreamRun]]:
        """Return the runs (consecutive slots, each with the sender) that are proven now, in slot
        order, out of ``heard`` and the runs that wait.

        ``tips`` are pairs of slot and hash chain whose signatures must be verified already. The tip
        in each returned run is proven too.

        Runs that are not proven yet wait, within a limit, and forged runs are dropped. Raises
        :class:`ContradictionError` if two hashes are proven for one slot.
        """
        out: list[tuple[int, StreamRun]] = []
        for sender, run in heard:
            self._wait(sender, run)
        work = [slot for slot, chain in tips if self._anchor(slot, chain)]
        for _, run in heard:
            slots = range(run.first, run.first + len(run.values))
            work += [slot for slot in slots if slot in self._anchors]
        while work:
            slot = work.pop()
            chain = self._anchors.get(slot)
            if chain is None:
                continue
            for key in list(self._covering.get(slot, ())):
                waiting = self._waiting[key]  # re-adding a remainder never evicts this run
                run = waiting.run
                place = slot - run.first
                self._drop(key)
                if waiting.chains[place] != chain:
                    self._count("dropped_forged")
                    continue
                out.append((waiting.sender, self._proven_part(waiting, place + 1)))
                if place + 1 < len(run.values):
                    rest = replace(
                        run, first=slot + 1, chain_before=chain, values=run.values[place + 1 :]
                    )
                    self._wait(waiting.sender, rest, waiting.chains[place + 1 :])
                if self._anchor(run.first - 1, run.chain_before):
                    work.append(run.first - 1)
        out.sort(key=lambda each: each[1].first)
        return out

    def _proven_part(self, waiting: _Unproven, count: int) -> StreamRun:
        """The first ``count`` slots of a message that has waited for a proof.

        If the message's tip (signed slot and hash) is not verified, the last of these slots becomes
        the tip. That slot is proven, and a newer tip would make later messages of the same batch
        look lost.
        """
        run = waiting.run
        known = self._tips.get(run.tip_slot)
        if count == len(run.values) and known is not None and known.chain == run.tip_chain:
            return run
        return replace(
            run,
            values=run.values[:count],
            tip_slot=run.first + count - 1,
            tip_chain=waiting.chains[count - 1],
            signer=0,
            signature=b"",
        )

    def _anchor(self, slot: int, chain: bytes) -> bool:
        """Record that the chain at ``slot`` is ``chain``.

        Returns True if this was not known before. Raises :class:`ContradictionError` if another
        chain is known there.
        """
        held = self._anchors.get(slot)
        if held is not None:
            if held != chain:  # both are proven
                tip = self._tip_from(slot)
                raise ContradictionError(slot, (held, chain), (tip,) if tip is not None else ())
            return False
        if len(self._anchors) >= ANCHORS_MAX:
            del self._anchors[next(iter(self._anchors))]
        self._anchors[slot] = chain
        return True

    def _wait(self, sender: int, run: StreamRun, chains: tuple[bytes, ...] = ()) -> None:
        if run.first + len(run.values) - 1 <= self._done:
            self._count("duplicate")
            return
        chains = chains or chain_run(run.chain_before, run.first, run.values)
        key = (run.first, run.chain_before, chains[-1])
        if key in self._waiting:
            self._count("duplicate")
            return
        waiting = _Unproven(sender, run, chains)
        self._waiting[key] = waiting
        for slot in range(run.first, waiting.last + 1):
            self._covering.setdefault(slot, {})[key] = None
        self._slots += len(run.values)
        self._bytes += waiting.bytes
        while self._slots > PENDING_SLOTS_MAX or self._bytes > PENDING_BYTES_MAX:
            self._drop(next(iter(self._waiting)))
            self._count("dropped_unproven")

    def _drop(self, key: tuple[int, bytes, bytes]) -> None:
        waiting = self._waiting.pop(key)
        for slot in range(waiting.run.first, waiting.last + 1):
            covering = self._covering[slot]
            del covering[key]
            if not covering:
                del self._covering[slot]
        self._slots -= len(waiting.run.values)
        self._bytes -= waiting.bytes
