"""The messages and methods of etcd 3.5's API.

The classes are built at import from the table below, in a pool of their own: so there are no
generated files, and no clash with an etcd client in the same program.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from trex_paxos.etcd.rpc import Proto

_TYPES: Final = {
    "mvccpb": """
KeyValue: key:bytes create_revision:int64 mod_revision:int64 version:int64 value:bytes lease:int64
Event: type:EventType kv:KeyValue prev_kv:KeyValue
Event.EventType: PUT DELETE
""",
    "etcdserverpb": """
AlarmType: NONE NOSPACE CORRUPT
ResponseHeader: cluster_id:uint64 member_id:uint64 revision:int64 raft_term:uint64
RangeRequest: key:bytes range_end:bytes limit:int64 revision:int64 sort_order:SortOrder
    sort_target:SortTarget serializable:bool keys_only:bool count_only:bool min_mod_revision:int64
    max_mod_revision:int64 min_create_revision:int64 max_create_revision:int64
RangeRequest.SortOrder: NONE ASCEND DESCEND
RangeRequest.SortTarget: KEY VERSION CREATE MOD VALUE
RangeResponse: header:ResponseHeader kvs:mvccpb.KeyValue* more:bool count:int64
PutRequest: key:bytes value:bytes lease:int64 prev_kv:bool ignore_value:bool ignore_lease:bool
PutResponse: header:ResponseHeader prev_kv:mvccpb.KeyValue
DeleteRangeRequest: key:bytes range_end:bytes prev_kv:bool
DeleteRangeResponse: header:ResponseHeader deleted:int64 prev_kvs:mvccpb.KeyValue*
RequestOp: request_range:RangeRequest|request request_put:PutRequest|request
    request_delete_range:DeleteRangeRequest|request request_txn:TxnRequest|request
ResponseOp: response_range:RangeResponse|response response_put:PutResponse|response
    response_delete_range:DeleteRangeResponse|response response_txn:TxnResponse|response
Compare: result:CompareResult target:CompareTarget key:bytes version:int64|target_union
    create_revision:int64|target_union mod_revision:int64|target_union value:bytes|target_union
    lease:int64|target_union range_end=64:bytes
Compare.CompareResult: EQUAL GREATER LESS NOT_EQUAL
Compare.CompareTarget: VERSION CREATE MOD VALUE LEASE
TxnRequest: compare:Compare* success:RequestOp* failure:RequestOp*
TxnResponse: header:ResponseHeader succeeded:bool responses:ResponseOp*
CompactionRequest: revision:int64 physical:bool
CompactionResponse: header:ResponseHeader
WatchRequest: create_request:WatchCreateRequest|request_union
    cancel_request:WatchCancelRequest|request_union
    progress_request:WatchProgressRequest|request_union
WatchCreateRequest: key:bytes range_end:bytes start_revision:int64 progress_notify:bool
    filters:FilterType* prev_kv:bool watch_id:int64 fragment:bool
WatchCreateRequest.FilterType: NOPUT NODELETE
WatchCancelRequest: watch_id:int64
WatchProgressRequest:
WatchResponse: header:ResponseHeader watch_id:int64 created:bool canceled:bool
    compact_revision:int64 cancel_reason:string fragment:bool events=11:mvccpb.Event*
LeaseGrantRequest: TTL:int64 ID:int64
LeaseGrantResponse: header:ResponseHeader ID:int64 TTL:int64 error:string
LeaseRevokeRequest: ID:int64
LeaseRevokeResponse: header:ResponseHeader
LeaseKeepAliveRequest: ID:int64
LeaseKeepAliveResponse: header:ResponseHeader ID:int64 TTL:int64
LeaseTimeToLiveRequest: ID:int64 keys:bool
LeaseTimeToLiveResponse: header:ResponseHeader ID:int64 TTL:int64 grantedTTL:int64 keys:bytes*
LeaseLeasesRequest:
LeaseStatus: ID:int64
LeaseLeasesResponse: header:ResponseHeader leases:LeaseStatus*
Member: ID:uint64 name:string peerURLs:string* clientURLs:string* isLearner:bool
MemberListRequest: linearizable:bool
MemberListResponse: header:ResponseHeader members:Member*
SnapshotRequest:
SnapshotResponse: header:ResponseHeader remaining_bytes:uint64 blob:bytes
DefragmentRequest:
DefragmentResponse: header:ResponseHeader
AlarmRequest: action:AlarmAction memberID:uint64 alarm:AlarmType
AlarmRequest.AlarmAction: GET ACTIVATE DEACTIVATE
AlarmMember: memberID:uint64 alarm:AlarmType
AlarmResponse: header:ResponseHeader alarms:AlarmMember*
StatusRequest:
StatusResponse: header:ResponseHeader version:string dbSize:int64 leader:uint64 raftIndex:uint64
    raftTerm:uint64 raftAppliedIndex:uint64 errors:string* dbSizeInUse:int64 isLearner:bool
AuthenticateRequest: name:string password:string
AuthenticateResponse: header:ResponseHeader token:string
AuthStatusRequest:
AuthStatusResponse: header:ResponseHeader enabled:bool authRevision:uint64
Unserved:
""",
    "v3lockpb": """
LockRequest: name:bytes lease:int64
LockResponse: header:etcdserverpb.ResponseHeader key:bytes
UnlockRequest: key:bytes
UnlockResponse: header:etcdserverpb.ResponseHeader
""",
    "v3electionpb": """
LeaderKey: name:bytes key:bytes rev:int64 lease:int64
CampaignRequest: name:bytes lease:int64 value:bytes
CampaignResponse: header:etcdserverpb.ResponseHeader leader:LeaderKey
LeaderRequest: name:bytes
LeaderResponse: header:etcdserverpb.ResponseHeader kv:mvccpb.KeyValue
ResignRequest: leader:LeaderKey
ResignResponse: header:etcdserverpb.ResponseHeader
ProclaimRequest: leader:LeaderKey value:bytes
ProclaimResponse: header:etcdserverpb.ResponseHeader
""",
    "grpc.health.v1": """
HealthCheckRequest: service:string
HealthCheckResponse: status:ServingStatus
HealthCheckResponse.ServingStatus: UNKNOWN SERVING NOT_SERVING
""",
}
"""The types of each package. A field is ``name[=number]:type[*][|oneof]``: the field's number is
the previous field's number plus one, unless given, and ``*`` marks a repeated field. An enum lists
its values from 0."""
_FIELD: Final = re.compile(r"(\w+)(?:=(\d+))?:([\w.]+)(\*)?(?:\|(\w+))?")


def _add_fields(message: Proto, words: list[str]) -> None:
    number = 0
    for name, given, kind, repeated, oneof in _FIELD.findall(" ".join(words)):
        number = int(given or number + 1)
        label = "LABEL_REPEATED" if repeated else "LABEL_OPTIONAL"
        field = message.field.add(name=name, number=number, label=label)
        if kind.islower():
            field.type = field.Type.Value(f"TYPE_{kind.upper()}")
        else:
            field.type_name = kind
        if oneof:
            field.oneof_index = 0  # no message has two oneofs
            if not message.oneof_decl:
                message.oneof_decl.add(name=oneof)


def _build() -> dict[str, Proto]:
    pool: Proto = descriptor_pool.DescriptorPool()
    classes: dict[str, Proto] = {}
    earlier: list[str] = []
    for package, table in _TYPES.items():
        file = descriptor_pb2.FileDescriptorProto(
            name=f"{package}.proto", package=package, syntax="proto3", dependency=earlier
        )
        for line in table.replace("\n    ", " ").strip().splitlines():
            head, *words = line.split()
            outer, _, name = head.rstrip(":").rpartition(".")
            if words and ":" not in words[0]:
                enum = (file.message_type[-1] if outer else file).enum_type.add(name=name)
                for number, word in enumerate(words):
                    enum.value.add(name=word, number=number)
            else:
                _add_fields(file.message_type.add(name=name), words)
        built = pool.AddSerializedFile(file.SerializeToString())
        for name, descriptor in built.message_types_by_name.items():
            classes[name] = message_factory.GetMessageClass(descriptor)
        earlier.append(file.name)
    return classes


CLASSES: Final = _build()
"""All message classes by name. ``Unserved`` stands for the messages of calls that are not
served."""
KeyValue: Final = CLASSES["KeyValue"]
Event: Final = CLASSES["Event"]
ResponseHeader: Final = CLASSES["ResponseHeader"]
RangeRequest: Final = CLASSES["RangeRequest"]
RangeResponse: Final = CLASSES["RangeResponse"]
PutRequest: Final = CLASSES["PutRequest"]
PutResponse: Final = CLASSES["PutResponse"]
DeleteRangeRequest: Final = CLASSES["DeleteRangeRequest"]
DeleteRangeResponse: Final = CLASSES["DeleteRangeResponse"]
RequestOp: Final = CLASSES["RequestOp"]
ResponseOp: Final = CLASSES["ResponseOp"]
Compare: Final = CLASSES["Compare"]
TxnRequest: Final = CLASSES["TxnRequest"]
TxnResponse: Final = CLASSES["TxnResponse"]
CompactionRequest: Final = CLASSES["CompactionRequest"]
CompactionResponse: Final = CLASSES["CompactionResponse"]
WatchRequest: Final = CLASSES["WatchRequest"]
WatchCreateRequest: Final = CLASSES["WatchCreateRequest"]
WatchCancelRequest: Final = CLASSES["WatchCancelRequest"]
WatchProgressRequest: Final = CLASSES["WatchProgressRequest"]
WatchResponse: Final = CLASSES["WatchResponse"]
LeaseGrantRequest: Final = CLASSES["LeaseGrantRequest"]
LeaseGrantResponse: Final = CLASSES["LeaseGrantResponse"]
LeaseRevokeRequest: Final = CLASSES["LeaseRevokeRequest"]
LeaseRevokeResponse: Final = CLASSES["LeaseRevokeResponse"]
LeaseKeepAliveRequest: Final = CLASSES["LeaseKeepAliveRequest"]
LeaseKeepAliveResponse: Final = CLASSES["LeaseKeepAliveResponse"]
LeaseTimeToLiveRequest: Final = CLASSES["LeaseTimeToLiveRequest"]
LeaseTimeToLiveResponse: Final = CLASSES["LeaseTimeToLiveResponse"]
LeaseLeasesRequest: Final = CLASSES["LeaseLeasesRequest"]
LeaseStatus: Final = CLASSES["LeaseStatus"]
LeaseLeasesResponse: Final = CLASSES["LeaseLeasesResponse"]
Member: Final = CLASSES["Member"]
MemberListRequest: Final = CLASSES["MemberListRequest"]
MemberListResponse: Final = CLASSES["MemberListResponse"]
SnapshotRequest: Final = CLASSES["SnapshotRequest"]
SnapshotResponse: Final = CLASSES["SnapshotResponse"]
DefragmentRequest: Final = CLASSES["DefragmentRequest"]
DefragmentResponse: Final = CLASSES["DefragmentResponse"]
AlarmRequest: Final = CLASSES["AlarmRequest"]
AlarmMember: Final = CLASSES["AlarmMember"]
AlarmResponse: Final = CLASSES["AlarmResponse"]
StatusRequest: Final = CLASSES["StatusRequest"]
StatusResponse: Final = CLASSES["StatusResponse"]
AuthenticateRequest: Final = CLASSES["AuthenticateRequest"]
AuthenticateResponse: Final = CLASSES["AuthenticateResponse"]
AuthStatusRequest: Final = CLASSES["AuthStatusRequest"]
AuthStatusResponse: Final = CLASSES["AuthStatusResponse"]
Unserved: Final = CLASSES["Unserved"]
LockRequest: Final = CLASSES["LockRequest"]
LockResponse: Final = CLASSES["LockResponse"]
UnlockRequest: Final = CLASSES["UnlockRequest"]
UnlockResponse: Final = CLASSES["UnlockResponse"]
LeaderKey: Final = CLASSES["LeaderKey"]
CampaignRequest: Final = CLASSES["CampaignRequest"]
CampaignResponse: Final = CLASSES["CampaignResponse"]
LeaderRequest: Final = CLASSES["LeaderRequest"]
LeaderResponse: Final = CLASSES["LeaderResponse"]
ResignRequest: Final = CLASSES["ResignRequest"]
ResignResponse: Final = CLASSES["ResignResponse"]
ProclaimRequest: Final = CLASSES["ProclaimRequest"]
ProclaimResponse: Final = CLASSES["ProclaimResponse"]
HealthCheckRequest: Final = CLASSES["HealthCheckRequest"]
HealthCheckResponse: Final = CLASSES["HealthCheckResponse"]
HEALTH_CHECK: Final = "/grpc.health.v1.Health/Check"
PAGE_PATHS: Final = ("/version", "/health", "/livez", "/readyz", "/metrics")
PROBES: Final = frozenset((*PAGE_PATHS, HEALTH_CHECK))
"""The calls that need no credentials."""


class RpcMethod(NamedTuple):
    """One call of the API."""

    path: str
    """The gRPC path, such as "/etcdserverpb.KV/Range"."""
    json_paths: tuple[str, ...]
    """The paths in the JSON gateway, below "/v3/"."""
    request: Proto
    response: Proto
    streaming: bool
    """True if the handler is a :data:`~trex_paxos.etcd.rpc.Streaming`."""


_CALLS: Final = """
etcdserverpb.KV/Range Range kv/range
etcdserverpb.KV/Put Put kv/put
etcdserverpb.KV/DeleteRange DeleteRange kv/deleterange
etcdserverpb.KV/Txn Txn kv/txn
etcdserverpb.KV/Compact Compaction kv/compaction
etcdserverpb.KV/RangeStream -*
etcdserverpb.Watch/Watch Watch* watch
etcdserverpb.Lease/LeaseGrant LeaseGrant lease/grant
etcdserverpb.Lease/LeaseRevoke LeaseRevoke lease/revoke kv/lease/revoke
etcdserverpb.Lease/LeaseKeepAlive LeaseKeepAlive* lease/keepalive
etcdserverpb.Lease/LeaseTimeToLive LeaseTimeToLive lease/timetolive kv/lease/timetolive
etcdserverpb.Lease/LeaseLeases LeaseLeases lease/leases kv/lease/leases
etcdserverpb.Cluster/MemberList MemberList cluster/member/list
etcdserverpb.Cluster/MemberAdd - cluster/member/add
etcdserverpb.Cluster/MemberRemove - cluster/member/remove
etcdserverpb.Cluster/MemberUpdate - cluster/member/update
etcdserverpb.Cluster/MemberPromote - cluster/member/promote
etcdserverpb.Maintenance/Alarm Alarm maintenance/alarm
etcdserverpb.Maintenance/Status Status maintenance/status
etcdserverpb.Maintenance/Defragment Defragment maintenance/defragment
etcdserverpb.Maintenance/Hash - maintenance/hash
etcdserverpb.Maintenance/HashKV - maintenance/hashkv
etcdserverpb.Maintenance/Snapshot Snapshot* maintenance/snapshot
etcdserverpb.Maintenance/MoveLeader - maintenance/transfer-leadership
etcdserverpb.Maintenance/Downgrade - maintenance/downgrade
etcdserverpb.Auth/Authenticate Authenticate auth/authenticate
etcdserverpb.Auth/AuthStatus AuthStatus auth/status
etcdserverpb.Auth/AuthEnable - auth/enable
etcdserverpb.Auth/AuthDisable - auth/disable
etcdserverpb.Auth/UserAdd - auth/user/add
etcdserverpb.Auth/UserGet - auth/user/get
etcdserverpb.Auth/UserList - auth/user/list
etcdserverpb.Auth/UserDelete - auth/user/delete
etcdserverpb.Auth/UserChangePassword - auth/user/changepw
etcdserverpb.Auth/UserGrantRole - auth/user/grant
etcdserverpb.Auth/UserRevokeRole - auth/user/revoke
etcdserverpb.Auth/RoleAdd - auth/role/add
etcdserverpb.Auth/RoleGet - auth/role/get
etcdserverpb.Auth/RoleList - auth/role/list
etcdserverpb.Auth/RoleDelete - auth/role/delete
etcdserverpb.Auth/RoleGrantPermission - auth/role/grant
etcdserverpb.Auth/RoleRevokePermission - auth/role/revoke
v3lockpb.Lock/Lock Lock lock/lock
v3lockpb.Lock/Unlock Unlock lock/unlock
v3electionpb.Election/Campaign Campaign election/campaign
v3electionpb.Election/Proclaim Proclaim election/proclaim
v3electionpb.Election/Leader Leader election/leader
v3electionpb.Election/Observe Leader* election/observe
v3electionpb.Election/Resign Resign election/resign
grpc.health.v1.Health/Check HealthCheck
"""
"""One line for each call: the gRPC path; how the names of the messages begin ("-": not served),
with ``*`` if the call streams; and the JSON paths."""


def _method(path: str, messages: str, *json_paths: str) -> RpcMethod:
    stem = messages.rstrip("*")
    request, response = (
        Unserved if stem == "-" else CLASSES[stem + end] for end in ("Request", "Response")
    )
    return RpcMethod(f"/{path}", json_paths, request, response, stem != messages)


METHODS: Final = {
    method.path: method for method in (_method(*line.split()) for line in _CALLS.split("\n")[1:-1])
}
"""All calls by gRPC path. Calls that are not served have the request and response ``Unserved``."""
