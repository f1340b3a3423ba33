"""Checks the format, sender and signatures of the stream's messages, and detects replays."""

from __future__ import annotations

import random
import time
from collections.abc import Sequence
from itertools import islice
from typing import Final, Literal, NamedTuple

from msgspec.structs import replace

from trex_paxos.core.stream.parts import PartJoiner, well_formed
from trex_paxos.core.stream.proof import tip_of
from trex_paxos.core.stream.roster import (
    REPORTS_PER_S_MAX,
    sane,
)
from trex_paxos.core.stream.token_bucket import TokenBucket
from trex_paxos.core.wire.frames import (
    Frame,
    FrameError,
    Reassembler,
    decode_stream,
)
from trex_paxos.core.wire.messages import (
    CHAIN_BYTES,
    LISTENER_REPORT_TAG,
    WORDS_BYTES,
    ListenerReport,
    RepairRequest,
    StreamBody,
    StreamPart,
    StreamRun,
    StreamTip,
    message_tag,
)
from trex_paxos.listeners.source.catchup import values_good
from trex_paxos.listeners.source.multicast import REPAIR, STREAM
from trex_paxos.listeners.source.network import Heard
from trex_paxos.listeners.source.trust import Trust

REPORTS_HEARD_PER_S: Final = 4 * REPORTS_PER_S_MAX
"""Maximum listeners' reports accepted per second; further ones are dropped without decoding."""
TIPS_TRIED_MAX: Final = 8
"""Maximum heartbeats whose signatures are verified per batch of datagrams, newest first, while no
signature covers some slots of the batch."""


def _sane(message: StreamBody) -> bool:
    """True if the numbers and values of a decoded message are valid."""
    match message:
        case StreamRun():
            return (
                message.first >= 1
                and len(message.values) > 0
                and len(message.chain_before) == len(message.tip_chain) == CHAIN_BYTES
                and message.tip_slot >= message.first + len(message.values) - 1
                and values_good(message.values)
            )
        case StreamPart():
            return (
                1 <= message.slot <= message.tip_slot
                and len(message.chain_before) == len(message.tip_chain) == CHAIN_BYTES
                and well_formed(message)
            )
        case StreamTip():
            return message.tip_slot >= 0 and len(message.tip_chain) == CHAIN_BYTES
        case RepairRequest():
            return 1 <= message.first <= message.last
        case ListenerReport():
            return sane(message)


def _belongs_to(origin: int, message: StreamBody) -> bool:
    """True if ``message`` may arrive from ``origin``: STREAM (the stream's port), REPAIR (the
    repair port) or CARRIED (a unicast connection)."""
    match message:
        case RepairRequest():
            return True
        case ListenerReport():
            return origin == REPAIR
        case StreamTip() if message.digest.is_detail:
            return origin != STREAM
        case _:
            return origin != REPAIR


class StreamVerifier:
    """Turns decrypted datagrams into valid messages, and holds runs back until they are proven."""

    def __init__(self, trust: Trust) -> None:
        self._trust = trust
        self._reassembler = Reassembler()
        self._reports = TokenBucket(REPORTS_HEARD_PER_S, REPORTS_HEARD_PER_S)
        self.joiner: Final = PartJoiner(trust.count)

    def decode(self, whole: Frame, origin: int) -> tuple[int, StreamBody, bytes] | None:
        """The sender, the message and its bytes; None if more datagrams of the message must come.
        Raises :class:`FrameError`. No signature is checked yet."""
        is_report = origin == REPAIR and message_tag(whole.body[:4]) == LISTENER_REPORT_TAG
        if is_report and not self._reports.take(1, time.monotonic()):
            raise FrameError("report_flood")
        body = self._reassembler.add(whole)
        if body is None:
            return None
        message = decode_stream(body)
        if not (_belongs_to(origin, message) and _sane(message)):
            raise FrameError("body")
        from_listener = isinstance(message, RepairRequest | ListenerReport)
        again = isinstance(message, StreamRun | StreamPart) and message.repair
        if whole.sender == 0 and not (from_listener or again):
            raise FrameError("sender")  # listeners may only retransmit
        if whole.sender and whole.sender not in self._trust.voters.ids:
            # A voter not known here yet is treated like a listener: other voters must prove its
            # runs.
            if not isinstance(message, StreamRun | StreamPart):
                raise FrameError("sender")
            return 0, replace(message, repair=True), body
        return whole.sender, message, body

    def believed(self, batch: Sequence[tuple[int, StreamBody]]) -> list[Heard]:
        """The messages of ``batch`` that may be passed on, and the earlier runs that it proves.
        Its heartbeats must have passed the :class:`HeartbeatGuard`."""
        believed: list[Heard] = []
        runs: list[tuple[int, StreamRun]] = []
        proven: list[tuple[int, StreamRun]] = []
        tips: list[Heard] = []
        anchors: list[tuple[int, bytes]] = []
        for sender, message in batch:
            if isinstance(message, StreamRun):
                runs.append((sender, message))
            elif isinstance(message, StreamPart):
                runs += self._joined(sender, message)
            elif isinstance(message, StreamTip):
                tips.append((sender, message))
                anchors.append((message.tip_slot, message.tip_chain))
            elif not isinstance(message, RepairRequest) or self.joiner.is_served_by(message):
                believed.append((sender, message))
        proof = self._trust.proof
        drawn: bool | None = None  # a single run gets one random draw, like any other
        if len(runs) == 1 and not anchors:
            drawn = self._trust.may_verify()
            alone = proof.alone(*runs[0]) if drawn else None
            if alone is not None:
                return [*believed, *alone]
        if runs or anchors:
            proven += proof.proven(runs, anchors)
        # The newest tip proves the earlier runs, back to the nearest lost run. The newest tip
        # before that loss proves earlier runs, and so on. If there are too many tips to try, pick
        # at random: a forger would claim the highest slots.
        if len(runs) > TIPS_TRIED_MAX:
            random.shuffle(runs)
        else:
            runs.sort(key=lambda each: each[1].tip_slot, reverse=True)
        unproven = (
            run
            for _, run in runs
            if proof.waits(run) and (self._trust.may_verify() if drawn is None else drawn)
        )
        for run in islice(unproven, TIPS_TRIED_MAX):
            if proof.tip(tip_of(run)):
                tip = (run.tip_slot, run.tip_chain)
                proven += proof.proven([], [tip])
        proven.sort(key=lambda each: each[1].first)  # in order, so that no gap looks larger
        return [*believed, *proven, *tips]

    def _joined(self, sender: int, part: StreamPart) -> list[tuple[int, StreamRun]]:
        """Add ``part``, one datagram's share of a large value. Returns the runs of slots that are
        now complete, whose signatures are not verified yet."""
        runs = self.joiner.add(sender, part)
        if runs and not values_good(runs[0][1].values):
            self._trust.count("dropped_body")
            return []
        return runs


class _Newest(NamedTuple):
    """The latest boot and second of uptime in the heartbeats of one disk, and the signatures of
    that second's heartbeats."""

    boot: int
    second: int
    words: set[bytes]


_NEVER: Final = _Newest(-1, -1, set())


class HeartbeatGuard:
    """Rejects forged and replayed heartbeats."""

    def __init__(self, trust: Trust) -> None:
        self._trust = trust
        self._newest: dict[tuple[int, int], _Newest] = {}
        """The newest heartbeats of each disk. The key is (voter, incarnation), because a new disk
        counts boots from 1 again.
        """

    def check(
        self, sender: int, message: StreamTip, body: bytes, *, has_feed: bool
    ) -> Literal["new", "earlier boot", "copy", "overtaken"]:
        """Verify the signature over a whole heartbeat, encoded in ``body``. Raises
        :class:`FrameError` if the signature is wrong, if too many forgeries have come to check it,
        and for a replay: a duplicate, or a heartbeat from an earlier second. Replays must neither
        hide a silent stream nor cost a signature check each. A heartbeat from an earlier boot is
        passed on, because a disk may have been rolled back, but counts against the limit for
        forgeries. With a unicast feed, a duplicate is only a copy that came the other way."""
        boot, second = message.digest.boot, message.digest.uptime_s
        disk = (sender, message.digest.incarnation)
        newest = self._newest.get(disk, _NEVER)
        if message.digest.is_detail and boot == newest.boot and second < newest.second:
            return "overtaken"  # details come to another port, so a later tip may overtake them
        if has_feed and boot == newest.boot and message.words in newest.words:
            return "copy"
        if boot == newest.boot and (second < newest.second or message.words in newest.words):
            raise FrameError("replay")
        if not self._trust.may_verify():
            raise FrameError("signature_flood")
        signed = body[:-WORDS_BYTES]
        if message.signer != sender or not self._trust.words(sender, signed, message.words):
            raise FrameError("signature")
        if not self._trust.proof.tip(tip_of(message)):
            raise FrameError("signature")
        if boot < newest.boot:
            self._trust.spend()
            return "earlier boot"
        if (boot, second) > (newest.boot, newest.second):
            self._newest[disk] = _Newest(boot, second, {message.words})
        else:
            newest.words.add(message.words)
        return "new"
