"""The member list: this endpoint, and the other endpoints that a caller can use instead.

Clients replace their endpoints with this list. Listeners report the address and the group of their
endpoints, and the voters' heartbeats pass these reports on.
"""

from __future__ import annotations

import asyncio
import logging
import time
from typing import Final, NamedTuple
from urllib.parse import urlsplit

import anyio

from trex_paxos.core.addresses import is_address, is_loopback, split_port, with_port
from trex_paxos.core.monitoring.vitals import EtcdState
from trex_paxos.core.stream.roster import LISTENERS_MAX
from trex_paxos.core.wire.messages import ListenerDigest, ListenerReport
from trex_paxos.etcd.rpc import Code, RpcCaller, RpcError, etcd_error
from trex_paxos.etcd.store.errors import LOG
from trex_paxos.runtime.output.logs import log_event

ANY_HOSTS: Final = ("0.0.0.0", "::")
DEFAULT_PORTS: Final = (80, 443)
"""Clients of HTTP leave these ports out."""
MEMBERS_MAX: Final = 16
"""Maximum length of the list. Go's client connects to every member."""
KEPT_S: Final = 600.0
"""Seconds that an endpoint stays listed after the last report. The endpoint may only be
restarting."""
YOUNG_S: Final = 10.0
"""For this many seconds after starting, an endpoint expects to hear of more endpoints."""
WAIT_S: Final = 3.0
"""Seconds that a call waits to hear of more endpoints. Clients give up after about 5."""


class EndpointPlace(NamedTuple):
    """Where an endpoint is."""

    ip: str
    address: str
    """``host:port`` for clients; "": unknown. A host of ANY_HOSTS means any address of this
    machine."""
    kind: str
    """Equal for endpoints that the same clients reach, with the same credentials."""


class Members:
    """The etcd endpoints that endpoint ``name`` has heard of. The endpoint's process sets
    :attr:`place` (its address) and :attr:`group` (a number that interchangeable endpoints share).
    Without ``has_port``, as on a unix socket, the list has only this endpoint."""

    def __init__(self, name: str, *, has_port: bool) -> None:
        self.place = EndpointPlace("", "", "")
        self.group = 0
        self._name = name
        self._has_port = has_port
        self._heard: dict[str, tuple[float, ListenerReport]] = {}  # the oldest first
        self._known: int | None = None
        self._old_s = time.monotonic() + YOUNG_S
        self._news = asyncio.Event()
        self._has_warned = False

    def hear(self, digest: ListenerDigest) -> None:
        """Take what a voter's heartbeat says of the listeners."""
        self._known = digest.known
        for row in digest.rows:
            report, before = row.report, self._heard.pop(row.report.name, None)
            if before and report.etcd and not report.etcd_group and before[1].etcd_group:
                report = before[1]  # the endpoint was restarted, and does not know its place yet
            self._heard[report.name] = time.monotonic(), report
        while len(self._heard) > LISTENERS_MAX:
            del self._heard[next(iter(self._heard))]
        self._news.set()

    async def urls(self, caller: RpcCaller) -> dict[str, list[str]]:
        """The URLs of the endpoints that ``caller`` can use, by the names of the members. A new
        endpoint first waits up to WAIT_S to hear of the others. Raises :class:`RpcError` if no
        voter has reported the listeners, or the caller's way to this endpoint is unknown."""
        if not self._has_port:
            return {self._name: [caller.url]}
        caller = caller._replace(url=self._url_used_by(caller))
        alone = {self._name: [caller.url]}
        with anyio.move_on_after(min(WAIT_S, self._old_s - time.monotonic())):
            while not self._is_whole():
                self._news.clear()
                await self._news.wait()
        if self._known is None:  # after an error, clients keep the endpoints that they have
            raise etcd_error(Code.UNAVAILABLE, "no leader")
        others = self._others()
        if not others:
            return alone
        listed = self._listed(caller, {self._name: self.place.address} | others)
        if len(listed) < min(len(others) + 1, MEMBERS_MAX) and not self._has_warned:
            self._has_warned = True
            why = f"a client at {caller.url} is not told of all endpoints: it may not reach them"
            advice = "If it takes its endpoints from the member list, use --etcd-advertise"
            log_event(LOG, logging.WARNING, "etcd.members.omitted", {"why": why, "advice": advice})
        return listed or alone

    def _url_used_by(self, caller: RpcCaller) -> str:
        """The URL at which ``caller`` can reach this endpoint again. Raises :class:`RpcError` if
        the call has probably passed a proxy whose address is unknown.

        A gRPC client dials a host and a port. A name without a port comes from somewhere else, such
        as the name of an ``upstream`` block, which nginx sends in place of the name that the client
        used."""
        scheme, _, asked = caller.url.partition("://")
        if split_port(asked):
            return caller.url
        host = asked.strip("[]")
        ip, port = caller.connection.get_extra_info("sockname")[:2]  # type: ignore[attr-defined]
        is_own = host == ip or with_port(host, port) == self.place.address
        if is_own or (_is_local(host) and is_loopback(ip)):
            return f"{scheme}://{with_port(host, port)}"
        if not caller.is_grpc and ("." in host or port in DEFAULT_PORTS):
            return caller.url
        why = (
            f"there is no member list for you: your call names {asked[:100]!r} without a port, "
            "so it has probably passed a proxy whose address this endpoint does not know. Start "
            "the listener with --etcd-advertise and the URL that clients use"
        )
        raise RpcError(Code.FAILED_PRECONDITION, why)

    def _is_whole(self) -> bool:
        """True if the list of endpoints is complete: this endpoint has heard its own report and
        those of all listeners that the voters know, and no starting endpoint has yet to report its
        address."""
        reports = [report for _, report in self._heard.values()]
        starts = any(each.etcd == EtcdState.STARTS and not each.etcd_group for each in reports)
        has_own = self.group and self._name in self._heard and self._heard[self._name][1].etcd_group
        return bool(has_own) and not starts and len(reports) >= (self._known or 0)

    def _others(self) -> dict[str, str]:
        """The addresses, by name, of the other endpoints that a client can use in place of this
        one. Names that sort after this endpoint's name come first, so that many such endpoints give
        different lists."""
        since_s = time.monotonic() - KEPT_S
        found = {
            name: report.etcd_address
            for name, (heard_s, report) in self._heard.items()
            if report.etcd_group == self.group != 0 and name != self._name and heard_s > since_s
        }
        return dict(sorted(found.items(), key=lambda each: (each[0] < self._name, each[0])))

    def _listed(self, caller: RpcCaller, addresses: dict[str, str]) -> dict[str, list[str]]:
        """The URLs of the members' ``addresses``, by name, for up to MEMBERS_MAX members; empty if
        the caller has come through a proxy, a mapped port or another network. Go's client may name
        its first endpoint to all members, so the address of any member counts."""
        scheme, _, asked = caller.url.partition("://")
        host, port = split_port(asked) or (urlsplit(caller.url).hostname or "", 0)
        ip = caller.connection.get_extra_info("sockname")[0]  # type: ignore[attr-defined]
        places = {name: found for name, text in addresses.items() if (found := split_port(text))}
        hosts, ports = ({each[at] for each in places.values()} for at in (0, 1))
        if (
            port not in ports
            or (is_address(host) and host not in (ip, *hosts))
            or (host not in hosts and _is_local(host) != is_loopback(ip))
            or not (is_loopback(ip) or self.place.ip in (ip, *ANY_HOSTS))
        ):
            return {}
        urls: dict[str, str] = {}
        for name, (there, at) in places.items():
            if there in ANY_HOSTS or _is_local(there) == is_loopback(self.place.ip):
                where = with_port(host if there in ANY_HOSTS else there, at)
                urls.setdefault(f"{scheme}://{where}", name)
        listed = {name: [url] for url, name in list(urls.items())[:MEMBERS_MAX]}
        if self._name not in listed or not (caller.url in urls or _is_local(host)):
            listed.setdefault(self._name, []).append(caller.url)  # perhaps a load balancer's name
        return listed


def _is_local(host: str) -> bool:
    return host == "localhost" or is_loopback(host)
