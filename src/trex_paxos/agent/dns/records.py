"""Encodes members as DNS records, and chooses which records fit into a response of limited size.

If not all addresses fit into an A or AAAA response, it contains a random sample of them. About 29
IPv4 addresses fit into 512 bytes. An SRV response over TCP holds about 1,300 members.

If every member has a host name instead of an IP address, an A or AAAA query gets a single CNAME
record. The agent does not resolve host names, so a proxy must then query a resolver that follows
the CNAME, such as unbound.
"""

from __future__ import annotations

import hashlib
import struct
from bisect import bisect_right
from collections.abc import Iterable
from ipaddress import ip_address
from itertools import accumulate
from random import Random
from typing import Final, NamedTuple

from dns.rdatatype import AAAA, CNAME, SRV, A

from trex_paxos.agent.dns.wire import (
    ASKED_NAME,
    POINTER_MAX,
    Reply,
    encode_name,
    encode_record,
    pointer,
)
from trex_paxos.core.addresses import host_and_port, is_address

WEIGHT_FACTOR: Final = 256
"""HAProxy divides the weight of an SRV record by this."""


class Server(NamedTuple):
    """The encoded records of one member."""

    rank: bytes
    """The member's place when SRV is cut. Each agent has another order, to spread the load."""
    weight: int
    kind: int
    host: bytes
    """The member's record of that ``kind``: A, AAAA or CNAME."""
    target: bytes
    srv: bytes
    """The member's SRV record, which ends with ``target``; empty without a port."""


def server_at(address: str | None, weight: int, domain: str, ttl: int, agent: str) -> Server | None:
    """The records of a member; None if its address is unusable."""
    host, port = host_and_port(address)
    if not host:
        return None
    if is_address(host):
        data = ip_address(host).packed
        kind = A if len(data) == 4 else AAAA
        target = encode_name(f"{data.hex()}.addr.{domain}")
    else:
        kind = CNAME
        data = target = encode_name(host)
    srv_data = struct.pack("!3H", 1, weight * WEIGHT_FACTOR, port) + target
    srv = encode_record(ASKED_NAME, SRV, ttl, srv_data) if port else b""
    rank = hashlib.blake2b(target + f"{port} {agent}".encode(), digest_size=16).digest()
    return Server(rank, weight, kind, encode_record(ASKED_NAME, kind, ttl, data), target, srv)


class Records:
    """The records of one type at one name. They never change."""

    def __init__(self, servers: Iterable[Server], kind: int) -> None:
        ranked = sorted(servers)
        if kind == SRV:
            self.servers = [each for each in ranked if each.srv]
        elif all(each.kind == CNAME for each in ranked):  # an alias excludes any address beside it
            self.servers, kind = ranked, CNAME
        else:
            self.servers = [each for each in ranked if each.kind == kind]
        self._kind = kind
        self._weights = list(accumulate(each.weight for each in self.servers))
        if kind == SRV:
            # Members at the same host and port have the same rank. The heaviest one stays.
            self._distinct = list({each.rank: each for each in self.servers}.values())
            self._ends = list(accumulate(len(each.srv) for each in self._distinct))
        else:
            self._hosts = list(dict.fromkeys(each.host for each in self.servers))

    @property
    def is_alias(self) -> bool:
        """True if the answer is a CNAME."""
        return self._kind == CNAME

    def one(self, random: Random) -> Records:
        """The records of one of the servers, chosen by weight."""
        return Records(random.choices(self.servers, cum_weights=self._weights), self._kind)

    def reply(self, offset: int, free: int, random: Random) -> Reply:
        """The records that fit into ``free`` bytes, from ``offset`` in the message on."""
        if self._kind == SRV:
            return self._services(offset, free, random)
        if self._kind == CNAME:
            alias = random.choice(self._hosts)
            if len(alias) > free:  # an empty answer would be a denial
                return Reply(is_cut=True, is_truncated=True)
            return Reply(answers=[alias])
        # Never marked as truncated, because HAProxy would then use none of the addresses.
        count = min(len(self._hosts), free // len(self._hosts[0]))
        return Reply(answers=random.sample(self._hosts, count), is_cut=count < len(self._hosts))

    def _services(self, offset: int, free: int, random: Random) -> Reply:
        # Always the same servers, because HAProxy replaces each one that an answer lacks.
        chosen = self._distinct[: bisect_right(self._ends, free)]
        random.shuffle(chosen)
        answers = [each.srv for each in chosen]
        free -= sum(map(len, answers))
        addresses: dict[bytes, bytes] = {}
        for server in chosen:
            offset += len(server.srv)
            if server.kind == CNAME or server.target in addresses:
                continue
            target_at = offset - len(server.target)
            name = pointer(target_at) if target_at <= POINTER_MAX else server.target
            record = name + server.host.removeprefix(ASKED_NAME)
            if len(record) <= free:
                addresses[server.target] = record
                free -= len(record)
        is_cut = len(chosen) < len(self._distinct)
        additional = list(addresses.values())
        return Reply(answers=answers, additional=additional, is_cut=is_cut, is_truncated=is_cut)
