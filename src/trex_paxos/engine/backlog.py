"""Lets a lagging voter catch up over a user-supplied network, by merging the messages that are
queued for it.

The engine passes a batch of messages, called an *envelope*, to each call of the network's ``send``.
That call may wait for a round trip, as an HTTP request does. Meanwhile, a busy leader produces
envelopes as fast as its quickest follower accepts them. If envelopes were sent one at a time, a
follower that had paused would never work off its backlog, and all its requests would time out.
"""

from __future__ import annotations

from trex_paxos.core.engine.messages import ENVELOPE_BYTES, open_envelope
from trex_paxos.core.wire.frames import Channel, Identity, cluster_of, encode_body, frame
from trex_paxos.engine.network import Mailbox


class Backlog(Mailbox):
    """This engine's envelopes for the voter ``to``."""

    def __init__(self, to: int) -> None:
        super().__init__()
        self._to = to

    async def get(self) -> bytes:
        """Wait for an envelope, and join it with as many of the next ones as fit."""
        data = await super().get()
        room = ENVELOPE_BYTES - len(data)
        if not self._next_fitting(room):
            return data
        receiver = Identity(cluster_of(data), self._to)
        header, notice, messages = open_envelope(data, receiver)
        # A notice's position covers the earlier ones, but its storage info must arrive as it is.
        if notice is None or notice.storage_info:
            return data
        joined = list(messages)
        while following := self._next_fitting(room):
            next_header, next_notice, messages = open_envelope(following, receiver)
            if next_header.salt != header.salt or next_notice is None or next_notice.storage_info:
                break
            room -= len(self._pop())
            notice = next_notice
            joined += messages
        sender = Identity(receiver.cluster_id, header.sender, header.incarnation, header.boot)
        body = encode_body([notice, *joined])
        return frame(sender, Channel.ENGINE, body, salt=header.salt, counter=self._to)

    def _next_fitting(self, room: int) -> bytes:
        """The oldest envelope if it has at most ``room`` bytes, and else nothing."""
        data = next(iter(self._messages), b"")
        return data if len(data) <= room else b""
