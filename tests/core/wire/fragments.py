"""Splitting a message into unencrypted datagrams. The product sends only encrypted ones."""

from trex_paxos.core.wire.frames import DATAGRAM_BODY_BYTES_MAX, Identity, frame


def fragments(identity: Identity, channel: int, body: bytes, counter: int) -> list[bytes]:
    """Frame ``body`` as datagrams of at most DATAGRAM_BYTES_MAX bytes, numbered from ``counter``.
    Requires that it needs at most 255 of them."""
    if len(body) <= DATAGRAM_BODY_BYTES_MAX:
        return [frame(identity, channel, body, counter=counter)]
    size = DATAGRAM_BODY_BYTES_MAX
    parts = (len(body) + size - 1) // size
    return [
        frame(
            identity,
            channel,
            body[part * size : (part + 1) * size],
            counter=counter + part,
            part=part,
            parts=parts,
        )
        for part in range(parts)
    ]
