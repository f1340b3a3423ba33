"""The errors of reads and writes, in etcd's words. Clients compare whole strings."""

from __future__ import annotations

import logging
from typing import Final

from trex_paxos.core.metadata.commands import Reason, RejectedResult
from trex_paxos.core.metadata.kv.transitions import (
    COMPARED_LIMIT,
    KEY_LIMIT,
    OPERATIONS_LIMIT,
    ROWS_LIMIT,
)
from trex_paxos.etcd.rpc import Code, RpcError, etcd_error
from trex_paxos.runtime.output.logs import log_event

LOG: Final = logging.getLogger("trex.etcd")

_LIMITS: Final = {
    KEY_LIMIT: "key_bytes",
    ROWS_LIMIT: "txn_rows",
    COMPARED_LIMIT: "txn_rows",
    OPERATIONS_LIMIT: "txn_ops",
}
_REJECTIONS: Final[dict[str, tuple[Code, str] | tuple[Code, str, str]]] = {
    Reason.COMPACTED: (Code.OUT_OF_RANGE, "mvcc: required revision has been compacted"),
    Reason.FUTURE: (Code.OUT_OF_RANGE, "mvcc: required revision is a future revision"),
    Reason.QUOTA: (Code.RESOURCE_EXHAUSTED, "mvcc: database space exceeded", "quota"),
    Reason.LEASE_NOT_FOUND: (Code.NOT_FOUND, "requested lease not found"),
    Reason.EXISTS: (Code.FAILED_PRECONDITION, "lease already exists"),
    Reason.NOT_FOUND: (Code.INVALID_ARGUMENT, "key not found"),
    Reason.DENIED: (Code.PERMISSION_DENIED, "permission denied"),
}


def of(reason: str) -> RpcError:
    """Etcd's error for a reason of the state machine."""
    return etcd_error(*_REJECTIONS[reason])


def rejected(result: RejectedResult) -> RpcError:
    """The error for a command that the state machine rejects."""
    if result.reason == Reason.QUOTA:  # etcd's text does not say which quota
        log_event(LOG, logging.WARNING, "etcd.quota.reached", {"why": result.detail})
    if result.reason in _REJECTIONS:
        return of(result.reason)
    code = Code.UNAVAILABLE if result.reason == Reason.LEVEL else Code.INVALID_ARGUMENT
    return etcd_error(code, result.detail, _LIMITS.get(result.detail, ""))


def compacted() -> RpcError:
    """The error for a revision that is older than the history."""
    return of(Reason.COMPACTED)


def denied() -> RpcError:
    """The error for a call that a certificate does not allow."""
    return of(Reason.DENIED)


def timed_out() -> RpcError:
    """The error for a request without an answer. A write may have been applied, or may be applied
    later."""
    return etcd_error(Code.UNAVAILABLE, "request timed out")


def no_leader() -> RpcError:
    """The error for a request that surely was not carried out."""
    return etcd_error(Code.UNAVAILABLE, "no leader")


def invalid(text: str, reason: str = "") -> RpcError:
    """The error for an invalid request."""
    return etcd_error(Code.INVALID_ARGUMENT, text, reason)
