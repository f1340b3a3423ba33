"""What load balancers and Kubernetes ask: etcd's pages of health, and gRPC's health service.

The probes show no keys, so they need no credentials and no gate.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec

from trex_paxos.client.driver.driver import grant_held_by
from trex_paxos.core.request_errors import TrexError, Unauthorized
from trex_paxos.etcd.api.background import BackgroundTasks
from trex_paxos.etcd.rpc import Code, Handlers, Proto, RpcCaller, RpcError
from trex_paxos.etcd.store.keyspace import Keyspace
from trex_paxos.etcd.wire.messages import HEALTH_CHECK, HealthCheckResponse

HEALTH_S: Final = 1.0
"""How long a probe waits for a read when no leader is heard, in seconds."""


def handlers(
    keyspace: Keyspace, background: BackgroundTasks, version: str, knows_users: Callable[[], bool]
) -> Handlers:
    """The handlers of the probes, and of ``/version``, which reports ``version``. While
    ``knows_users`` returns false (the file of users cannot be used), the endpoint counts as not
    serving."""
    probes = _Probes(keyspace, background, version, knows_users)
    return {
        "/version": probes.version,
        "/health": probes.health,
        "/livez": probes.livez,
        "/readyz": probes.readyz,
        HEALTH_CHECK: probes.check,
    }


class _Probes:
    def __init__(
        self,
        keyspace: Keyspace,
        background: BackgroundTasks,
        version: str,
        knows_users: Callable[[], bool],
    ) -> None:
        self._knows_users = knows_users
        self._keyspace = keyspace
        self._background = background
        self._version = version
        self._looks: dict[bool, asyncio.Task[str]] = {}

    async def version(self, _query: Proto, _caller: RpcCaller) -> bytes:
        cluster = self._version.rpartition(".")[0] + ".0"
        return msgspec.json.encode({"etcdserver": self._version, "etcdcluster": cluster})

    async def health(self, query: Proto, _caller: RpcCaller) -> bytes:
        reason = await self._trouble(needs_leader=query.get("serializable") != "true")
        body = msgspec.json.encode({"health": "false" if reason else "true", "reason": reason})
        if reason:
            raise RpcError(Code.UNAVAILABLE, body.decode())
        return body

    async def livez(self, _query: Proto, _caller: RpcCaller) -> bytes:
        """An endpoint that answers is alive, even without a leader. A restart would not bring a
        leader back."""
        return b"ok\n"

    async def readyz(self, query: Proto, _caller: RpcCaller) -> bytes:
        needs_leader = "linearizable_read" not in query.getlist("exclude")
        if reason := await self._trouble(needs_leader=needs_leader):
            raise RpcError(Code.UNAVAILABLE, reason)
        return b"ok\n"

    async def check(self, request: Proto, _caller: RpcCaller) -> bytes:
        """The health check of gRPC. As in etcd, the check needs no leader, and only the server as a
        whole has a status."""
        if request.service:
            raise RpcError(Code.NOT_FOUND, "unknown service")
        status = "NOT_SERVING" if await self._trouble(needs_leader=False) else "SERVING"
        data: bytes = HealthCheckResponse(status=status).SerializeToString()
        return data

    async def _trouble(self, *, needs_leader: bool) -> str:
        """Why the endpoint does not serve; "" if it does. With ``needs_leader``, the lack of a
        leader counts too. Anybody may ask, so probes that overlap share one question to the
        voters."""
        if not self._knows_users():
            return "its file of users cannot be used"
        try:
            self._keyspace.readable(None)
        except RpcError:  # its text may quote trust rules, which not everybody may see
            return (
                "it cannot determine what its write credentials may read. Check the certificate in "
                "--write-credentials, by default credentials/etcd. The listener's log has the cause"
            )
        look = self._looks.get(needs_leader)
        if look is None or look.done():
            look = self._background.start(self._look(needs_leader=needs_leader))
            self._looks[needs_leader] = look
        return await asyncio.shield(look)

    async def _look(self, *, needs_leader: bool) -> str:
        keyspace = self._keyspace
        if needs_leader and keyspace.is_stalled:
            return "the leader commits none of its proposals: `trex status` names the likely cause"
        try:
            async with asyncio.timeout(None if keyspace.has_leader else HEALTH_S):
                await (keyspace.linearizable() if needs_leader else keyspace.serializable())
                driver = keyspace.driver
                if needs_leader and driver and grant_held_by(driver).role in ("writer", "admin"):
                    await driver.settled_slot(keyspace.request_s)
        except RpcError as error:
            return error.text
        except Unauthorized:
            return "the voters refuse the credentials with which it writes"
        except TrexError, TimeoutError:
            return "RAFT NO LEADER"
        return ""
