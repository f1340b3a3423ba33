"""The id of each operation in the OpenAPI document.

Generators name a client's functions after these ids, so changing one breaks users' programs.
"""

from __future__ import annotations

from typing import Final

OPERATION_IDS: Final = {
    "GET /v1/config": "listKeys",
    "GET /v1/config/{key}": "getKey",
    "PUT /v1/config/{key}": "putKey",
    "DELETE /v1/config/{key}": "deleteKey",
    "POST /v1/txn": "runTransaction",
    "GET /v1/changes": "followChanges",
    "POST /v1/sql": "runQuery",
    "POST /v1/leases": "grantLease",
    "GET /v1/leases/{lease}": "getLease",
    "POST /v1/leases/{lease}/renew": "renewLease",
    "DELETE /v1/leases/{lease}": "revokeLease",
    "GET /v1/locks": "listLocks",
    "GET /v1/locks/{name}": "getLock",
    "PUT /v1/locks/{name}": "holdLock",
    "GET /v1/elections": "listElections",
    "GET /v1/elections/{name}": "getElection",
    "PUT /v1/elections/{name}": "standForElection",
    "GET /v1/members": "listMembers",
    "GET /v1/members/{id}": "getMember",
    "PUT /v1/members/{id}": "putMember",
    "DELETE /v1/members/{id}": "deleteMember",
    "PUT /v1/registrations/{id}": "registerMember",
    "PUT /v1/health/{id}": "reportHealth",
    "GET /v1/prometheus/targets": "listPrometheusTargets",
    "GET /v1/rings": "listRings",
    "GET /v1/ring": "getRing",
    "GET /v1/ring/members": "getRingMembers",
    "GET /v1/ring/pick": "pickMember",
    "GET /v1/ring/owner": "getKeyOwners",
    "GET /v1/partitions/route": "routeToPartition",
    "POST /v1/ring/step": "takeStoreStep",
    "PUT /v1/nodes/{id}": "holdNode",
    "POST /v1/nodes/{id}/work": "getNodeWork",
    "POST /v1/answers/{id}/begin": "beginNodeAnswer",
    "POST /v1/answers/{id}/end": "endNodeAnswer",
    "POST /v1/service/{method}": "callService",
}
