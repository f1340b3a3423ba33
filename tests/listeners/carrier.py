"""A fake cluster whose archives relay the stream to followers, as real ones do."""

from __future__ import annotations

import asyncio
import random

from msgspec.structs import replace

from tests.listeners.backbone import Backbone, make_cluster
from trex_paxos.core.wire.frames import Channel, Identity, encode_body, frame
from trex_paxos.core.wire.messages import Follow
from trex_paxos.listeners import Listener
from trex_paxos.listeners.source.receiver import Source
from trex_paxos.runtime.net.catchup_requests import read_request
from trex_paxos.runtime.net.fanout import Fanout


def source_of(listener: Listener) -> Source:
    """The source from which ``listener`` receives the stream."""
    source = listener._replica.source
    assert isinstance(source, Source)
    return source


class Carrier(Backbone):
    """A backbone of a cluster with that ``[stream] mode``; ``multicasts`` says whether its
    multicast arrives anywhere."""

    def __init__(self, mode: str = "unicast", followers_max: int = 64) -> None:
        cluster = make_cluster()
        stream = replace(cluster.stream, mode=mode)
        self.multicasts = mode != "unicast"
        self.fanouts: dict[int, Fanout] = {}
        for voter in cluster.voter_ids:
            self.fanouts[voter] = Fanout(
                Identity(cluster.cluster_id_bytes, voter),
                lambda name: self.counted.update([name]),
                followers_max=followers_max,
                path=lambda voter=voter: (voter,),
                up=self._up,
                others=self._relays,
            )
        super().__init__(replace(cluster, stream=stream))

    @property
    def followers(self) -> int:
        """Of all archives."""
        return sum(each.followers for each in self.fanouts.values())

    def send_raw(self, data: bytes, *, repair_port: bool = False) -> None:
        if self.multicasts:
            super().send_raw(data, repair_port=repair_port)
        if not repair_port:
            for fanout in self.fanouts.values():
                fanout.carry((data,), own=True)

    def _relays(self) -> tuple[str, ...]:
        """The addresses to which a full archive redirects."""
        known = {report.instance: report.helps for report in self.reports if report.helps}
        for report in self.reports:
            if report.leaving:
                known.pop(report.instance, None)
        return tuple(random.sample(list(known.values()), min(4, len(known))))

    def _up(self, datagrams, _own) -> None:
        for data in datagrams:  # the voters themselves listen on the repair port
            super().send_raw(data, repair_port=True)

    async def _archive(
        self, voter: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._open.add(writer)
        cluster_id = self.cluster.cluster_id_bytes
        try:
            while voter not in self.down:
                request = await read_request(reader, cluster_id)
                if request is None:
                    return
                if isinstance(request, Follow):
                    await self.fanouts[voter].serve(reader, writer, request)
                    return
                self.asked.append((voter, request))
                self._stirred.set()
                answer = self.answer(voter, request)
                if answer is None:
                    return
                identity = Identity(cluster_id, voter)
                writer.write(frame(identity, Channel.CATCHUP, encode_body(answer)))
                await writer.drain()
        finally:
            writer.transport.abort()
            self._open.remove(writer)
