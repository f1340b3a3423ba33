"""etcd's Cluster, Maintenance and Auth services.

Clients connect to the members that are listed, so the listed members are endpoints, and never the
voters.
"""

from __future__ import annotations

from typing import Final, NoReturn

from trex_paxos.core.metadata.kv.ids import id_of
from trex_paxos.etcd.api.members import Members
from trex_paxos.etcd.rpc import (
    Code,
    Handlers,
    Proto,
    RpcCaller,
    RpcError,
    Unary,
    etcd_error,
)
from trex_paxos.etcd.store.keyspace import RAFT_TERM, Keyspace
from trex_paxos.etcd.wire import messages

NO_SIZE: Final = 1
"""Stands for a size that is not shown. Not 0, because clients may divide by the size."""

_INSTEAD: Final = {
    "Cluster/": "`trex voters` changes the voters, and each `trex-listener run --etcd` is an "
    "endpoint",
    "Maintenance/MoveLeader": "`trex leader handover` moves the leadership",
    "Maintenance/Hash": "`trex doctor` compares the replicas",
    "Maintenance/Downgrade": "`trex upgrade` shows the versions and the feature level",
    "Maintenance/Alarm": "TRex has no alarms. `trex doctor` shows what is wrong",
    "Auth/": "`trex user` edits the users of the listener's --users, and `trex cert` certificates",
    "KV/RangeStream": "Use Range, or `trex config list`",
}
"""What to do instead of a call that is not served, by the beginning of the call's name."""


def handlers(
    keyspace: Keyspace, name: str, advertise: tuple[str, ...], version: str, members: Members
) -> Handlers:
    """The handlers of etcd's Cluster, Maintenance and Auth services, and a refusal for each call
    that is not served, by gRPC path. ``name`` is the member's name, and ``advertise`` has the
    member's URLs. Without URLs, ``members`` makes the list of members. ``Status`` reports
    ``version``."""
    service = ClusterService(keyspace, name, advertise, version, members)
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
    }


class ClusterService:
    """The calls that describe an endpoint. As in etcd, most of them need no leader."""

    def __init__(
        self,
        keyspace: Keyspace,
        name: str,
        advertise: tuple[str, ...],
        version: str,
        members: Members,
    ) -> None:
        self._members = members
        self._version = version
        self._keyspace = keyspace
        self._name = name
        self._advertise = advertise

    async def member_list(self, _request: Proto, caller: RpcCaller) -> bytes:
        """Answer ``MemberList``: this endpoint alone if it has URLs to advertise, and else the
        endpoints that ``caller`` can use."""
        listed = (
            {self._name: list(self._advertise)}
            if self._advertise
            else await self._members.urls(caller)
        )
        members = [
            messages.Member(ID=id_of(name.encode()), name=name, peerURLs=urls, clientURLs=urls)
            for name, urls in sorted(listed.items())
        ]
        return self._encoded(messages.MemberListResponse, members=members)

    async def status(self, _request: Proto, caller: RpcCaller) -> bytes:
        """Status. The size reveals something about keys that the caller may not read, so a caller
        with a limit on reading gets ``NO_SIZE``."""
        keyspace = self._keyspace
        led = keyspace.has_leader
        size_bytes = keyspace.state.row_bytes if caller.readable is None else NO_SIZE
        return self._encoded(
            messages.StatusResponse,
            version=self._version,
            dbSize=size_bytes,
            dbSizeInUse=size_bytes,
            leader=keyspace.member_id if led else 0,
            raftIndex=keyspace.listener.applied,
            raftAppliedIndex=keyspace.listener.applied,
            raftTerm=RAFT_TERM,
            errors=[] if led else ["etcdserver: no leader"],
        )

    async def alarm(self, request: Proto, caller: RpcCaller) -> bytes:
        """Answer ``Alarm``. The list is always empty: a request to set an alarm is refused, and
        clearing does nothing."""
        if request.action == request.ACTIVATE:
            raise _unserved("/etcdserverpb.Maintenance/Alarm")
        return await self.nothing(request, caller)

    async def nothing(self, _request: Proto, _caller: RpcCaller) -> bytes:
        """A response that has only a header. The header is the first field of every type of
        response."""
        return self._encoded(messages.DefragmentResponse)

    def _encoded(self, response: Proto, **fields: object) -> bytes:
        data: bytes = response(header=self._keyspace.header(), **fields).SerializeToString()
        return data


async def _authenticate(_request: Proto, _caller: RpcCaller) -> NoReturn:
    """Answer that authentication is not enabled. After this error, a client that has a password
    goes on without logging in."""
    raise etcd_error(Code.FAILED_PRECONDITION, "authentication is not enabled")


def _refusing(path: str) -> Unary:
    async def refuse(_request: Proto, _caller: RpcCaller) -> NoReturn:
        raise _unserved(path)

    return refuse


def _unserved(path: str) -> RpcError:
    call = path.removeprefix("/etcdserverpb.")
    instead = next(text for start, text in _INSTEAD.items() if call.startswith(start))
    return RpcError(Code.UNIMPLEMENTED, f"TRex does not serve {call.partition('/')[2]}. {instead}")
