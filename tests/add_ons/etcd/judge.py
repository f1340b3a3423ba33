"""Comparison with real etcd: the same seeded requests go to it and to an endpoint.

Requests and answers are in the form of the JSON gateway, with etcd's revisions. Those have no gaps,
so etcd's revision n is the endpoint's n-th revision. Everything here blocks: run it in a thread.
"""

from __future__ import annotations

import base64
import http.client
import json
import random
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import grpc
from google.protobuf.json_format import MessageToDict, ParseDict

from tests.add_ons.etcd.here import PATIENT_S, method_named
from trex_paxos.admin.ports import PortBlock

Json = dict[str, Any]
KEYS = (b"\0", b"a", b"a\xff", b"ab", b"b", b"ring", b"u", "é".encode(), b"\xc3\xff", b"\xff")
"""At most twelve: only then does Go's sort keep ties in order. Hidden keys lie between them."""
BOUNDS = (*KEYS, b"a\0", b"c", b"\xc3", b"\xff\xff")
VALUES = (b"", b"1", b"2", b"\xfe", "ü".encode())
LEASES = (7, 12, 1 << 62, (1 << 63) - 1)
"""The low ones are slots too."""
_FUTURE = 1 << 40


class DifferenceError(AssertionError):
    """The endpoint has answered differently from etcd."""


@contextmanager
def real_etcd(folder: Path) -> Iterator[str]:
    """Run a new etcd on loopback, and yield its address."""
    with closing(PortBlock()) as block, (folder / "etcd.log").open("wb") as log:
        address, peer = (f"127.0.0.1:{port}" for port in list(block.ports)[:2])
        command = [
            "etcd",
            f"--data-dir={folder / 'etcd'}",
            *(f"--{each}-client-urls=http://{address}" for each in ("listen", "advertise")),
            *(f"--{each}-peer-urls=http://{peer}" for each in ("listen", "initial-advertise")),
            f"--initial-cluster=default=http://{peer}",
            "--unsafe-no-fsync",
            "--heartbeat-interval=10",
            "--election-timeout=100",
        ]
        with subprocess.Popen(command, stdout=log, stderr=log) as process:
            try:
                ends_s = time.monotonic() + PATIENT_S
                while not _answers(address):
                    assert process.poll() is None, (folder / "etcd.log").read_text()
                    assert time.monotonic() < ends_s, "etcd has not started"
                    time.sleep(0.02)
                yield address
            finally:
                process.kill()


def _answers(address: str) -> bool:
    with suppress(OSError, http.client.HTTPException), closing(ByJson(address)) as client:
        return "header" in client.call("Range", {"key": _text(b"a")})
    return False


class ByJson:
    """A client of the JSON gateway."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._connection = http.client.HTTPConnection(address, timeout=PATIENT_S)

    def call(self, name: str, request: Json) -> Json:
        path = f"/v3/{method_named(name).json_paths[0]}"
        self._connection.request("POST", path, json.dumps(request))
        response = self._connection.getresponse()
        status = 400 if response.status == 412 else response.status  # as from etcd 3.5 on
        return {**json.load(response), "status": status}

    @contextmanager
    def watch(self, request: Json) -> Iterator[Iterator[Json]]:
        with closing(http.client.HTTPConnection(self._address, timeout=PATIENT_S)) as connection:
            connection.request("POST", "/v3/watch", json.dumps(request))
            with connection.getresponse() as lines:
                yield (json.loads(line)["result"] for line in lines)

    def close(self) -> None:
        self._connection.close()


class ByGrpc:
    """A client of gRPC."""

    def __init__(self, address: str) -> None:
        self._channel = grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)])

    def call(self, name: str, request: Json) -> Json:
        method = method_named(name)
        data = ParseDict(request, method.request()).SerializeToString()
        kind = self._channel.unary_unary(method.path)
        try:
            return _json(method.response.FromString(kind(data, timeout=PATIENT_S)))
        except grpc.RpcError as error:
            return {"code": error.code().value[0], "message": error.details()}

    @contextmanager
    def watch(self, request: Json) -> Iterator[Iterator[Json]]:
        method = method_named("Watch")
        data = ParseDict(request, method.request()).SerializeToString()
        call = self._channel.stream_stream(method.path)(iter([data]), timeout=3 * PATIENT_S)
        try:
            yield (_json(method.response.FromString(each)) for each in call)
        finally:
            call.cancel()

    def close(self) -> None:
        self._channel.close()


def _json(message: Any) -> Json:
    return MessageToDict(message, preserving_proto_field_name=True)


def _text(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _renumbered(value: Any, number: Callable[[str, int], object]) -> Any:
    """``value`` with other revisions, and without the fields that identify a server."""
    if isinstance(value, list):
        return [_renumbered(each, number) for each in value]
    if not isinstance(value, dict):
        return value
    return {
        name: str(number(name, int(each)))
        if name.endswith("revision")
        else _renumbered(each, number)
        for name, each in value.items()
        if name not in ("cluster_id", "member_id", "raft_term")
    }


class Judge:
    """Sends requests to ``etcd`` and ``ours``, which must both be new. ``seen`` counts the kinds of
    answers that were equal."""

    def __init__(self, etcd: ByJson | ByGrpc, ours: ByJson | ByGrpc, seed: int) -> None:
        self.seen: Counter[str] = Counter()
        self._etcd, self._ours = etcd, ours
        self._random = random.Random(seed)
        self._revisions = [0]
        """The endpoint's revisions, by etcd's."""
        self._compacted = 0
        self._watchers: list[tuple[Json, Iterator[Json], Iterator[Json]]] = []
        self._watching = ExitStack()

    def run(self, requests: int) -> None:
        """Raises :class:`DifferenceError`."""
        choose = self._random
        kinds: dict[str, tuple[int, Callable[[], Json]]] = {
            "Range": (25, self._range),
            "Put": (25, self._put),
            "DeleteRange": (5, self._delete),
            "Txn": (30, self._separate_txn),
            "Compact": (1, lambda: {"revision": max(1, self._revision())}),
            "LeaseGrant": (4, lambda: {"ID": choose.choice(LEASES), "TTL": 9000}),
            "LeaseRevoke": (2, lambda: {"ID": choose.choice(LEASES)}),
            "LeaseTimeToLive": (
                2,
                lambda: {"ID": choose.choice(LEASES), "keys": self._now_and_then()},
            ),
            "LeaseLeases": (1, dict),
        }
        with self._watching:
            self.ask("Range", {"key": _text(b"a")})
            self._watch({"key": _text(b"\0"), "range_end": _text(b"\0"), "prev_kv": True})
            for name in choose.choices([*kinds], [each for each, _ in kinds.values()], k=requests):
                if name == "Compact":  # etcd looks up prev_kv only when it sends the event
                    self._compare_events()
                request = kinds[name][1]()
                if "header" in self.ask(name, request) and name == "Compact":
                    self._compacted = request["revision"]
                if self._now_and_then(0.02):
                    self._watch(self._watch_request())
            self._compare_events()

    def ask(self, name: str, request: Json) -> Json:
        """Send one request to both, and return the answer."""
        wanted = self._etcd.call(name, request)
        got = self._ours.call(name, _renumbered(request, self._our_revision))
        revision = int(got.get("header", {}).get("revision", 0))
        if revision > self._revisions[-1]:
            self._revisions.append(revision)
        for answer in (wanted, got):
            if name == "LeaseTimeToLive" and "grantedTTL" in answer:
                answer["TTL"] = 0 < int(answer["TTL"]) <= int(answer["grantedTTL"])
            for unordered in {"keys", "leases"} & answer.keys():
                answer[unordered].sort(key=str)
        self._compare((name, request), wanted, got)
        self.seen[wanted.get("message", name)] += 1
        return wanted

    def _our_revision(self, field: str, rank: int) -> int:
        known = self._revisions
        if rank >= len(known):  # the next one, whose number is not known yet
            return _FUTURE if field.startswith("max_") else known[-1] + 1
        return rank if rank <= 0 else known[rank]

    def _compare(self, what: object, wanted: object, got: object) -> None:
        ranks = {revision: rank for rank, revision in enumerate(self._revisions)}
        wanted = _renumbered(wanted, lambda _, rank: rank)
        got = _renumbered(got, lambda _, revision: ranks.get(revision, f"no revision: {revision}"))
        if wanted != got:
            both = (json.dumps(each, sort_keys=True) for each in (wanted, got))
            raise DifferenceError("{}\netcd: {}\nours: {}".format(what, *both))

    # --- watches ----------------------------------------------------------------------------

    def _watch(self, create: Json) -> None:
        request = {"create_request": create}
        with ExitStack() as stack:
            etcd = stack.enter_context(self._etcd.watch(request))
            ours = stack.enter_context(self._ours.watch(_renumbered(request, self._our_revision)))
            self._compare(request, created := next(etcd), next(ours))
            if created.get("canceled"):
                self.seen["watch refused"] += 1
            elif 0 < create.get("start_revision", 0) < self._compacted:
                wanted, got = next(etcd), next(ours)
                self._compare(request, {**wanted, "header": 0}, {**got, "header": 0})
                self.seen["watch compacted"] += 1
            elif len(self._watchers) < 4:
                self._watchers.append((create, etcd, ours))
                self._watching.push(stack.pop_all())
            else:
                self._compare_events([(create, etcd, ours)])

    def _compare_events(
        self, watchers: list[tuple[Json, Iterator[Json], Iterator[Json]]] | None = None
    ) -> None:
        """Give each watcher one more event, and compare all that it gets up to that one."""
        for create, etcd, ours in watchers or self._watchers:
            last = self.ask("Put", {"key": create["key"]})
            if "NOPUT" in create.get("filters", ()):
                last = self.ask("DeleteRange", {"key": create["key"]})
            rank = int(last["header"]["revision"])
            wanted = _events_up_to(etcd, rank)
            got = _events_up_to(ours, self._revisions[rank])
            for pair in zip(wanted, got, strict=False):
                self._compare(create, *pair)
            self._compare(create, len(wanted), len(got))
            self.seen["events"] += len(wanted)

    def _watch_request(self) -> Json:
        choose = self._random
        create: Json = {"key": _text(choose.choice(KEYS)), "prev_kv": self._now_and_then(0.5)}
        if self._now_and_then(0.7):
            create["range_end"] = _text(choose.choice((*BOUNDS, *[b"\0"] * 5)))
        if self._now_and_then():
            create["filters"] = [choose.choice(("NOPUT", "NODELETE"))]
        start = choose.randrange(len(self._revisions) + 1)
        if start != self._compacted:  # etcd 3.4 loses the deletions of that revision
            create["start_revision"] = start
        return create

    # --- requests ---------------------------------------------------------------------------

    def _now_and_then(self, share: float = 0.2) -> bool:
        return self._random.random() < share

    def _some(self, share: float, **fields: object) -> Json:
        return {name: each for name, each in fields.items() if self._now_and_then(share)}

    def _key(self) -> str:
        return "" if self._now_and_then(0.01) else _text(self._random.choice(KEYS))

    def _keys(self, share: float) -> Json:
        if not self._now_and_then(share):
            return {"key": self._key()}
        low, high = sorted(self._random.choices(BOUNDS, k=2), reverse=self._now_and_then(0.05))
        return {"key": _text(low), "range_end": _text(b"\0" if self._now_and_then() else high)}

    def _revision(self) -> int:
        newest = len(self._revisions) - 1
        return self._random.randint(max(-1, newest - self._random.choice((5, 20, 100))), newest + 1)

    def _range(self) -> Json:
        choose = self._random
        bounds = [f"{end}_{of}_revision" for end in ("min", "max") for of in ("mod", "create")]
        return {
            **self._keys(0.8),
            **self._some(0.1, count_only=True, **{name: self._revision() for name in bounds}),
            **self._some(
                0.35,
                limit=choose.choice((-1, 1, 2, 3, (1 << 63) - 1)),
                revision=self._revision(),
                sort_order=choose.choice(("ASCEND", "DESCEND")),
                sort_target=choose.choice(("VERSION", "CREATE", "MOD", "VALUE")),
                serializable=True,
                keys_only=True,
            ),
        }

    def _inner_range(self) -> Json:
        """Only in a transaction does etcd treat a revision below 0 as compacted, not as current."""
        request = self._range()
        return request | {"revision": max(0, request.get("revision", 0))}

    def _put(self) -> Json:
        return {
            "key": self._key(),
            **self._some(0.7, value=_text(self._random.choice(VALUES))),
            **self._some(0.3, prev_kv=True, lease=self._random.choice(LEASES)),
            **self._some(0.07, ignore_value=True, ignore_lease=True),
        }

    def _delete(self) -> Json:
        return {**self._keys(0.3), **self._some(0.5, prev_kv=True)}

    def _comparison(self) -> Json:
        choose = self._random
        operands = {
            "VERSION": {"version": choose.randrange(3)},
            "CREATE": {"create_revision": self._revision() * choose.randrange(2)},
            "MOD": {"mod_revision": self._revision()},
            "VALUE": {"value": _text(choose.choice(VALUES))},
            "LEASE": {"lease": choose.choice((0, *LEASES))},
        }
        target = choose.choice([*operands])
        operand = operands[choose.choice([*operands]) if self._now_and_then(0.1) else target]
        result = choose.choice(("EQUAL", "GREATER", "LESS", "NOT_EQUAL"))
        return {**self._keys(0.3), "target": target, "result": result, **operand}

    def _txn(self, depth: int) -> Json:
        choose = self._random
        kinds: list[Callable[[], Json]] = [
            lambda: {"request_range": self._inner_range()},
            lambda: {"request_put": self._put()},
            lambda: {"request_delete_range": self._delete()},
            lambda: {"request_txn": self._txn(depth + 1)},
            dict,
        ]
        weights = (40, 35, 15, 15 if depth < 3 else 0, 0.3)
        return {
            "compare": [self._comparison() for _ in range(choose.randrange(3))],
            "success": [each() for each in choose.choices(kinds, weights, k=choose.randrange(4))],
            "failure": [each() for each in choose.choices(kinds, weights, k=choose.randrange(3))],
        }

    def _separate_txn(self) -> Json:
        """A transaction, except one that puts and deletes the same key and still passes etcd's
        check for duplicates. For that, etcd makes two events and the endpoint one."""
        while _slips_through(txn := self._txn(1)):
            pass
        return txn


def _writes(operations: list[Json], kind: str) -> Iterator[Json]:
    for each in operations:
        if kind in each:
            yield each[kind]
        elif inner := each.get("request_txn"):
            yield from _writes(inner["success"] + inner["failure"], kind)


def _slips_through(txn: Json) -> bool:
    for branch in (txn["success"], txn["failure"]):
        nested = [each for each in branch if "request_txn" in each]
        if any(_slips_through(each["request_txn"]) for each in nested):
            return True
        for at, operation in enumerate(branch):
            earlier = [each for each in branch[:at] if each in nested and operation in nested]
            for delete in _writes([operation], "request_delete_range"):
                low, high = (base64.b64decode(delete.get(end, "")) for end in ("key", "range_end"))
                for put in _writes(branch if high == b"\0" else earlier, "request_put"):
                    key = base64.b64decode(put["key"])
                    if key == low or (key > low and (high == b"\0" or key < high)):
                        return True
    return False


def _events_up_to(responses: Iterator[Json], revision: int) -> list[Json]:
    events: list[Json] = []
    while not events or int(events[-1]["kv"]["mod_revision"]) < revision:
        response = next(responses)
        if response.get("canceled"):
            raise DifferenceError(f"a watcher was cancelled: {response}")
        events += response.get("events", ())
    return events
