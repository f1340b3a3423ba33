"""Builds the response to a raw DNS query from the listener's view of the cluster.

The agent does not support DNSSEC, and serves no PTR, TXT or NS records. If it starts while the
voters are unreachable, it returns SERVFAIL for any name that has no members in its on-disk copy of
the state.
"""

from __future__ import annotations

import struct
from random import Random
from typing import Final

from dns.rcode import BADVERS, FORMERR, NOERROR, NOTIMP, NXDOMAIN, REFUSED, SERVFAIL
from dns.rdatatype import AAAA, AXFR, IXFR, SOA, SRV, A

from trex_paxos.agent.dns import wire
from trex_paxos.agent.dns.names import Names, NoMembers
from trex_paxos.agent.dns.records import Records
from trex_paxos.agent.dns.wire import HEADER, Labels, Query, Reply
from trex_paxos.agent.settings import DnsTable
from trex_paxos.listeners.view import ListenerView
from trex_paxos.runtime.net.resolver import pending_hosts

CODES: Final = (NOERROR, NXDOMAIN, SERVFAIL, REFUSED, FORMERR, NOTIMP, BADVERS)
_SOA_NUMBERS: Final = (1, 3600, 600, 86400)
"""Serial, refresh, retry and expiry. Only a secondary server would use them."""


class Answers:
    """Makes and counts the answers of the agent whose name is ``agent``."""

    def __init__(self, table: DnsTable, agent: str, random: Random) -> None:
        self._ttl = int(table.ttl)
        self._random = random
        domains = [each.lower().removesuffix(".") for each in table.domains]
        self._domains = {
            tuple(each.encode().split(b".")): Names(each, table, agent, random)
            for each in sorted(domains, key=len, reverse=True)  # the longest match counts
        }
        self._parents = {each[at:] for each in self._domains for at in range(len(each))}
        self.by_code = dict.fromkeys(CODES, 0)
        self.cut = 0

    def answer(
        self,
        message: bytes,
        view: ListenerView | None,
        *,
        is_tcp: bool,
        is_allowed: bool,
        may_build: bool = True,
    ) -> bytes:
        """The answer to any bytes; empty if they get none. Without a ``view``, nothing is known.
        For ``may_build``, see :meth:`Names.find`."""
        if len(message) < HEADER.size:
            return b""
        query_id, flags = HEADER.unpack_from(message)[:2]
        if flags & wire.RESPONSE:  # or two servers could answer each other for ever
            return b""
        query = wire.parse_query(message)
        if not is_allowed or flags & wire.OPCODE:
            reply = Reply(NOTIMP if is_allowed else REFUSED)
            if query and query.edns_version:  # its record of EDNS would change the code
                query = query._replace(opt=b"")
        elif query is None:
            reply = Reply(FORMERR)
        elif query.edns_version:
            reply = Reply(BADVERS)
        else:
            size = wire.ANSWER_BYTES_MAX if is_tcp else query.udp_bytes
            reply = self._reply(query, view, size, may_build=may_build)
        self.by_code[reply.code] += 1
        self.cut += reply.is_cut
        return wire.encode_reply(query_id, flags, query, reply)

    def may_wait(self, message: bytes) -> bool:
        """True if ``message`` is a query that is worth holding until the listener has caught up."""
        if len(message) < HEADER.size or HEADER.unpack_from(message)[1] & wire.RESPONSE:
            return False
        query = wire.parse_query(message)
        if query is None or not self._domain_of(query.labels):
            return False
        # The machine's resolver may add a search domain to a voter's name, and ask this agent.
        # The listener would then wait for an answer that waits for the listener.
        name = b".".join((*query.labels, b"")).decode(errors="replace")
        return not any(name.startswith(f"{host.lower()}.") for host in pending_hosts())

    def _reply(
        self, query: Query, view: ListenerView | None, size: int, *, may_build: bool
    ) -> Reply:
        domain = self._domain_of(query.labels)
        if not domain or not query.is_internet or query.kind in (AXFR, IXFR):
            return Reply(REFUSED)
        if view is None:
            return Reply(SERVFAIL)
        labels = query.labels[: -len(domain)]
        if not labels and query.kind == SOA:
            return Reply(answers=[self._soa(labels)])
        # For another type, it only matters whether the name exists.
        kind = query.kind if query.kind in (AAAA, SRV) else A
        found = self._domains[domain].find(labels, kind, view, may_build=may_build)
        if isinstance(found, Records):
            if found.servers and kind == query.kind:
                offset = HEADER.size + len(query.question)
                return found.reply(offset, size - offset - len(query.opt), self._random)
        elif found is not NoMembers.PARENT and query.labels not in self._parents:
            if not view.confirmed:  # a stored state proves no absence, and a denial is believed
                return Reply(SERVFAIL)
            if found is NoMembers.UNKNOWN:
                return Reply(NXDOMAIN, authority=[self._soa(labels)])
        # NODATA. After NXDOMAIN, a resolver would not ask for other types, or for names below.
        return Reply(authority=[self._soa(labels)])

    def _domain_of(self, labels: Labels) -> Labels:
        for domain in self._domains:
            if labels[-len(domain) :] == domain:
                return domain
        return ()

    def _soa(self, labels: Labels) -> bytes:
        """The SOA of the domain, which follows ``labels`` in the question. Its names point there,
        so that it fits into the smallest answer."""
        domain = wire.pointer(HEADER.size + sum(1 + len(each) for each in labels))
        numbers = struct.pack("!5I", *_SOA_NUMBERS, self._ttl)
        return wire.encode_record(domain, SOA, self._ttl, domain + domain + numbers)
