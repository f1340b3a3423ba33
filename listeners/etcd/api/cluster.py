"""etcd's Cluster, Maintenance and Auth services, and the pages ``/version`` and ``/health``.

To its clients an endpoint is a cluster of one member. They connect to what is listed, so the voters
are never shown.
"""

from __future__ import annotations

import asyncio
from typing import Final, NoReturn

import msgspec

from trex_paxos.listeners.etcd.rpc import (
    Code,
    Handlers,
    Proto,
    RpcCaller,
    RpcError,
    Unary,
    etcd_error,
)
from trex_paxos.listeners.etcd.store.keyspace import RAFT_TERM, Keyspace
from trex_paxos.listeners.etcd.wire import messages
from trex_paxos.voters.driver.driver import grant_held_by
from trex_paxos.voters.driver.errors import TrexError, Unauthorized

VERSION: Final = "3.5.21"
"""The version of etcd that an endpoint reports. Patroni parses it, so it has only numbers. Below
3.5.13 Kubernetes would not ask its watches for progress."""
CLUSTER_VERSION: Final = "3.5.0"
HEALTH_S: Final = 1.0
"""How long ``/health`` waits for a read when no leader is heard, in seconds."""
NO_SIZE: Final = 1
"""Stands for a size that is not shown. It is not 0, because clients may divide by it."""

_INSTEAD: Final = {
    "Cluster/": "`trex voters` changes the voters, and each `trex-listener run --etcd` is an "
    "endpoint",
    "Maintenance/Snapshot": "`trex snapshot save` saves the cluster's state",
    "Maintenance/MoveLeader": "`trex leader handover` moves the leadership",
    "Maintenance/Hash": "`trex doctor` compares the replicas",
    "Maintenance/Downgrade": "`trex upgrade` shows the versions and the feature level",
    "Maintenance/Alarm": "TRex has no alarms. `trex doctor` shows what is wrong",
    "Auth/": "Rights come from certificates, which `trex cert` issues and revokes",
    "KV/RangeStream": "Use Range, or `trex config list`",
}
"""What to do instead of a call that is not served, by the beginning of its name."""


def handlers(keyspace: Keyspace, name: str, advertise: tuple[str, ...] = ()) -> Handlers:
    """The handlers of these services, and a refusal for each call that no service has. ``name`` is
    the member's, and ``advertise`` its URLs; without any, it has the one that the caller used."""
    service = ClusterService(keyspace, name, advertise)
    return {
        **{
            path: _refusing(path)
            for path, method in messages.METHODS.items()
            if method.request is messages.Unserved
        },
        "/etcdserverpb.Cluster/MemberList": service.member_list,
        "/etcdserverpb.Maintenance/Status": service.status,
        "/etcdserverpb.Maintenance/Alarm": service.alarm,
        "/etcdserverpb.Maintenance/Defragment": service.nothing,
        "/etcdserverpb.Auth/AuthStatus": service.nothing,
        "/etcdserverpb.Auth/Authenticate": _authenticate,
        "/version": _version,
        "/health": service.health,
    }


class ClusterService:
    """The calls that describe an endpoint. As in etcd, most of them need no leader."""

    def __init__(self, keyspace: Keyspace, name: str, advertise: tuple[str, ...]) -> None:
        self._keyspace = keyspace
        self._name = name
        self._advertise = advertise

    async def member_list(self, _request: Proto, caller: RpcCaller) -> bytes:
        """MemberList."""
        urls = self._advertise or (caller.url,)
        member = messages.Member(
            ID=self._keyspace.member_id, name=self._name, peerURLs=urls, clientURLs=urls
        )
        return self._encoded(messages.MemberListResponse, members=[member])

    async def status(self, _request: Proto, caller: RpcCaller) -> bytes:
        """Status. The size tells of all keys, so a caller with a limit on reading gets none."""
        keyspace = self._keyspace
        led = keyspace.has_leader
        size_bytes = keyspace.state.row_bytes if caller.readable is None else NO_SIZE
        return self._encoded(
            messages.StatusResponse,
            version=VERSION,
            dbSize=size_bytes,
            dbSizeInUse=size_bytes,
            leader=keyspace.member_id if led else 0,
            raftIndex=keyspace.listener.applied,
            raftAppliedIndex=keyspace.listener.applied,
            raftTerm=RAFT_TERM,
            errors=[] if led else ["etcdserver: no leader"],
        )

    async def alarm(self, request: Proto, caller: RpcCaller) -> bytes:
        """Alarm. The list is always empty: none can be set, and clearing does nothing."""
        if request.action == request.ACTIVATE:
            raise _unserved("/etcdserverpb.Maintenance/Alarm")
        return await self.nothing(request, caller)

    async def nothing(self, _request: Proto, _caller: RpcCaller) -> bytes:
        """A response that has only its header, which is the first field of all."""
        return self._encoded(messages.DefragmentResponse)

    async def health(self, _request: Proto, _caller: RpcCaller) -> bytes:
        """``/health``: whether a linearizable read succeeds, and writes reach the leader."""
        keyspace = self._keyspace
        try:
            async with asyncio.timeout(None if keyspace.has_leader else HEALTH_S):
                await keyspace.linearizable()
                driver = keyspace.driver
                if driver is not None and grant_held_by(driver).role in ("writer", "admin"):
                    await driver.settled_slot(keyspace.request_s)
        except (RpcError, TrexError, TimeoutError) as error:
            reason = error.text if isinstance(error, RpcError) else "RAFT NO LEADER"
            if isinstance(error, Unauthorized):
                reason = "the voters refuse the credentials with which it writes"
            body = msgspec.json.encode({"health": "false", "reason": reason})
            raise RpcError(Code.UNAVAILABLE, body.decode()) from None
        return b'{"health":"true","reason":""}'

    def _encoded(self, response: Proto, **fields: object) -> bytes:
        data: bytes = response(header=self._keyspace.header(), **fields).SerializeToString()
        return data


async def _version(_request: Proto, _caller: RpcCaller) -> bytes:
    return msgspec.json.encode({"etcdserver": VERSION, "etcdcluster": CLUSTER_VERSION})


async def _authenticate(_request: Proto, _caller: RpcCaller) -> NoReturn:
    """A client with a password goes on without it after this error."""
    raise etcd_error(Code.FAILED_PRECONDITION, "authentication is not enabled")


def _refusing(path: str) -> Unary:
    async def refuse(_request: Proto, _caller: RpcCaller) -> NoReturn:
        raise _unserved(path)

    return refuse


def _unserved(path: str) -> RpcError:
    call = path.removeprefix("/etcdserverpb.")
    instead = next(text for start, text in _INSTEAD.items() if call.startswith(start))
    return RpcError(Code.UNIMPLEMENTED, f"TRex does not serve {call.partition('/')[2]}. {instead}")
