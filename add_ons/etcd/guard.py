"""The guard of ``runtime.http.guard`` at an endpoint, with refusals as etcd's clients know them.

What a caller may change is decided in ``store.keyspace``, and what a caller may read in
``api.gate``.
"""

from __future__ import annotations

from trex_paxos.core.access import Grant
from trex_paxos.etcd.rpc import Code, RpcError, etcd_error
from trex_paxos.etcd.store.errors import denied
from trex_paxos.etcd.wire.calls import Admit, CallerInfo
from trex_paxos.listeners.children.callers import RecordingGuard
from trex_paxos.listeners.listener import Listener, replica_of
from trex_paxos.runtime.http.authorities import Authorities
from trex_paxos.runtime.http.credentials import Tls
from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.runtime.http.guard import Presented
from trex_paxos.runtime.http.logins import Logins


def admitting(
    listener: Listener,
    host: str,
    *,
    is_local: bool,
    hosts: tuple[str, ...] = (),
    users: Logins | None = None,
    authorities: Authorities | None = None,
    is_plain: bool = False,
    needs_certificate: bool = False,
    tls: Tls | None = None,
) -> Admit:
    """Make the function that admits each caller of the etcd endpoint and returns the caller's
    rights, or refuses the caller by raising :class:`RpcError`. Certificates that ``listener`` knows
    as revoked are refused. ``host`` is the address that is served, and ``is_local`` means that only
    this machine can connect, without TLS. With ``tls``, the cluster's rules admit other
    authorities. The other arguments are the fields of :class:`Guard`."""
    replica = replica_of(listener)
    guard = RecordingGuard(
        replica.cluster_id,
        lambda: replica.access.revoked() if replica.ready.is_set() else None,
        host,
        is_local,
        hosts=hosts,
        option="--etcd",
        users=users,
        authorities=authorities,
        is_plain=is_plain,
        needs_certificate=needs_certificate,
        ruled=tls.admit_by(replica.access.outside_rules) if tls else None,
    )

    def admit(visitor: CallerInfo) -> Grant | None:
        named = None if visitor.is_grpc else visitor.host
        shown = Presented(
            visitor.session,
            named,
            visitor.origin,
            visitor.is_page,
            authorization=visitor.token,
            address=visitor.address,
        )
        try:
            if visitor.is_probe or (users is not None and visitor.is_before_login):
                guard.check_page(shown)
                if not visitor.is_probe:
                    guard.check_login(shown)
                return None
            return guard.admit(shown).grant
        except RefusedError as refusal:
            if refusal.status == 503:
                raise etcd_error(Code.UNAVAILABLE, str(refusal)) from None
            if refusal.reason in ("foreign_host", "foreign_origin"):
                raise RpcError(Code.PERMISSION_DENIED, str(refusal), "web_page") from None
            # After these errors, clients authenticate.
            if refusal.status == 401 and users is not None:
                if visitor.token:
                    raise etcd_error(Code.UNAUTHENTICATED, "invalid auth token") from None
                raise etcd_error(Code.INVALID_ARGUMENT, "user name is empty") from None
            raise denied() from None

    return admit
