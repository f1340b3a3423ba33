"""etcd's Auth service at an endpoint with ``--users``. ``guard`` checks the login tokens."""

from __future__ import annotations

import asyncio
from typing import cast

from trex_paxos.etcd.rpc import Code, Handlers, Proto, RpcCaller, etcd_error
from trex_paxos.etcd.store.keyspace import Keyspace
from trex_paxos.etcd.wire import messages
from trex_paxos.etcd.wire.calls import address_of
from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.runtime.http.logins import Logins


def handlers(keyspace: Keyspace, users: Logins) -> Handlers:
    """The handlers of ``Authenticate`` and ``AuthStatus`` for an endpoint with ``users``, by gRPC
    path. They replace the handlers of ``api.cluster``, which say that there are no users."""

    async def authenticate(request: Proto, caller: RpcCaller) -> bytes:
        address = address_of(cast("asyncio.BaseTransport", caller.connection))
        try:
            token = await users.token_for(request.name, request.password.encode(), address)
        except RefusedError as refusal:
            if refusal.status != 401:
                raise etcd_error(Code.UNAVAILABLE, str(refusal)) from None
            text = "authentication failed, invalid user ID or password"
            raise etcd_error(Code.INVALID_ARGUMENT, text) from None
        response = messages.AuthenticateResponse(header=keyspace.header(), token=token)
        return cast("bytes", response.SerializeToString())

    async def status(_request: Proto, _caller: RpcCaller) -> bytes:
        header = keyspace.header()
        response = messages.AuthStatusResponse(header=header, enabled=True, authRevision=1)
        return cast("bytes", response.SerializeToString())

    return {
        "/etcdserverpb.Auth/Authenticate": authenticate,
        "/etcdserverpb.Auth/AuthStatus": status,
    }
