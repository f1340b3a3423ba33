"""The operations of a transaction (``client.txn``). Each has the name and the arguments of the
client's method that does the same outside a transaction.

As a lease argument, ``GRANTED`` stands for the lease that the transaction granted earlier.
"""

# ruff: noqa: A004
from trex_paxos.client.do import (
    GRANTED,
    delete,
    delete_all,
    get,
    grant,
    join,
    lease_info,
    leave,
    list,
    member,
    members,
    put,
    revoke,
    update,
)

__all__ = [
    "GRANTED",
    "delete",
    "delete_all",
    "get",
    "grant",
    "join",
    "lease_info",
    "leave",
    "list",
    "member",
    "members",
    "put",
    "revoke",
    "update",
]
