"""Every way to read or write, as one certificate takes it. ``test_rights_table`` has the results.

Each way is a function of a :class:`Caller` and a :class:`Target`. It returns the whole answer as
text, or raises :class:`DeniedError` with the whole refusal. Any other failure is an error.
"""

from __future__ import annotations

import base64
import json
import socket
import ssl
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import NamedTuple

import grpc
import httpx
from typer.testing import CliRunner

from tests.add_ons.etcd.here import method_named
from tests.e2e.harness import config_of
from tests.e2e.security.test_limited_commands import CATCH_UP
from trex_paxos import connect_blocking
from trex_paxos.cli.__main__ import app
from trex_paxos.core.metadata.commands import ClaimPut
from trex_paxos.core.request_errors import Unauthorized
from trex_paxos.core.wire.frames import Channel, Framer, Identity
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.voters import do, when

PATIENT_S = 60
ALL = {"key": b"\0", "range_end": b"\0"}
DENIED = grpc.StatusCode.PERMISSION_DENIED
NO_USER = "etcdserver: user name is empty"


class DeniedError(Exception):
    """A request was refused for lack of a right."""


class Target(NamedTuple):
    """A key and a member called ``name`` in ``zone``, on ``lease``."""

    zone: str
    name: str
    lease: int

    @property
    def secret(self) -> str:
        """The key's value and the member's address. It is also in the zone's other names."""
        return f"planted-{self.zone}"

    def shown_if(self, condition: object, answer: object) -> str:
        """``answer``, which tells the secret by ``condition`` if that holds."""
        return f"{answer} {self.secret if condition else ''}"


class Caller:
    """The holder of the credentials ``name``, with a connection to each port. At the listener's
    ports it shows the PEM file ``instead`` if that is given; "" is no certificate."""

    def __init__(
        self, stack: ExitStack, cluster: LocalCluster, name: str, ports, instead=None
    ) -> None:
        self.metadata: list[tuple[str, str]] = []
        self.password: tuple[str, str] | None = None
        self.cluster, self.folder = cluster, cluster.credentials(name)
        self.http_url, self.etcd_url = (f"https://127.0.0.1:{port}" for port in ports[:2])
        ca, certificate, key = (self.folder / each for each in ("ca.pem", "node.pem", "node.key"))
        context = ssl.create_default_context(cafile=ca)
        own = (key, certificate) if instead is None else (instead, instead) if instead else ()
        if own:
            context.load_cert_chain(*reversed(own))
        papers = grpc.ssl_channel_credentials(*(f.read_bytes() for f in (ca, *own)))
        self.client = stack.enter_context(
            connect_blocking(cluster.config_path, self.folder, deadline_s=PATIENT_S)
        )
        self.web = stack.enter_context(
            httpx.Client(verify=context, timeout=2 * PATIENT_S, trust_env=False)
        )
        self.channel = stack.enter_context(
            grpc.secure_channel(f"127.0.0.1:{ports[1]}", papers, [("grpc.enable_http_proxy", 0)])
        )

    def log_in(self, name: str, password: str) -> None:
        """Send the password to the HTTP port from now on, and its token to etcd's."""
        login = {"name": name, "password": password}
        token = self.web.post(f"{self.etcd_url}/v3/auth/authenticate", json=login).json()["token"]
        self.password, self.metadata = (name, password), [("token", token)]
        self.web.headers["authorization"] = token

    def ports_are_current(self) -> bool:
        """Whether both ports of the listener have answered a linearizable read."""
        http = self.web.get(f"{self.http_url}/v1/config?read=linearizable")
        etcd = self.web.post(f"{self.etcd_url}/v3/kv/range", json={"key": "AA=="})
        return http.is_success and etcd.is_success

    def trex(self, *words: object, text: str | None = None) -> str:
        given = ("--config", self.cluster.config_path, "--credentials", self.folder, *words)
        patience = {"TREX_DEADLINE": str(PATIENT_S), "TREX_JSON": "1"}
        ran = CliRunner().invoke(app, list(map(str, given)), text, patience, catch_exceptions=False)
        if ran.exit_code and any(
            w in ran.stderr for w in ("role", "may only", "may not", "revoked")
        ):
            raise DeniedError(ran.output)
        assert ran.exit_code == 0 or (words[0], ran.exit_code) == ("txn", 1), ran.output
        return ran.output

    def http(self, method: str, path: str, **more) -> str:
        level = "read=linearizable&" * (method == "GET" or path == "sql")
        url = f"{self.http_url}/v1/{path}{'&' if '?' in path else '?'}{level}wait={PATIENT_S}s"
        return _text_of(self.web.request(method, url, auth=self.password, **more), 412)

    def events(self) -> str:
        """The first event of all changes, which has the whole state."""
        with self.web.stream("GET", f"{self.http_url}/v1/changes?since=0") as response:
            if not response.is_success:
                response.read()
                _text_of(response)
            return next(line for line in response.iter_lines() if line.startswith("data:"))

    def grpc(self, method: str, **fields) -> str:
        found = method_named(method)
        request = found.request(**fields).SerializeToString()
        call = self.channel.stream_stream(found.path, None, found.response.FromString)
        responses = call(iter([request]), timeout=PATIENT_S, metadata=self.metadata)
        try:
            response = next(responses)
            if method == "Watch" and not response.canceled:
                response = next(responses)
        except grpc.RpcError as error:
            if error.code() != DENIED and error.details() != NO_USER:
                raise
            raise DeniedError(error.details()) from None
        finally:
            responses.cancel()
        if method == "Watch" and response.canceled:
            assert "permission denied" in response.cancel_reason, response
            raise DeniedError(response.cancel_reason)
        return str(response)

    def gateway(self, path: str, **fields) -> str:
        body = json.dumps(fields, default=lambda raw: base64.b64encode(raw).decode())
        text = _text_of(self.web.post(f"{self.etcd_url}/v3/{path}", content=body))
        return f"{text} {json.loads(text, object_hook=_decoded)}"

    def watch(self, url: str) -> str:
        """The first delivery of everything through a listener's port."""
        return str(next(self.client.watch("", via=url, since=0)))

    def log(self) -> str:
        """The log from a voter's archive, up to the last zone's secret."""
        config = config_of(self.cluster)
        request = Framer(Identity(config.cluster_id_bytes), Channel.CATCHUP).frame(CATCH_UP)
        context, text = Credentials(self.folder, config.cluster_id_bytes).client, ""
        with (
            socket.create_connection(("127.0.0.1", config.voter(1).archive_port), PATIENT_S) as raw,
            suppress(ConnectionResetError, BrokenPipeError, ssl.SSLError),
            context.wrap_socket(raw) as archive,
        ):
            archive.sendall(request)
            while "may not receive" not in text and (more := archive.recv(1 << 16)):
                text += more.decode("latin-1")
                if "planted-other" in text:
                    return text
        raise DeniedError(text)

    def backup(self) -> str:
        path = self.cluster.directory / f"{self.folder.name}.backup"
        try:
            return self.trex("snapshot", "save", path) + path.read_text("latin-1")
        except DeniedError:
            assert not path.exists()
            raise


def _text_of(response: httpx.Response, *also: int) -> str:
    text = response.text
    if response.status_code in (401, 403) or NO_USER in text:
        raise DeniedError(text)
    assert response.status_code in (200, *also), text
    return text


def _decoded(fields: dict) -> dict:
    texts = [*fields.get("keys", ()), fields.get("key", ""), fields.get("value", "")]
    return {**fields, "decoded": list(map(base64.b64decode, texts))}


def answer_of(way: Way, caller: Caller, target: Target) -> tuple[bool, str]:
    """Whether ``way`` was answered, and the answer or the refusal."""
    try:
        return True, str(way(caller, target))
    except (DeniedError, Unauthorized) as error:
        return False, str(error)


# --- transactions and other requests of several lines --------------------------------------------


def _compared(caller: Caller, target: Target, compare) -> str:
    done = caller.client.txn(compare=[compare])
    return target.shown_if(done.held, done)


def _posted(caller: Caller, txn: dict, **more) -> str:
    return caller.http("POST", "txn", json=txn, **more)


def _held(target: Target, answer: str) -> str:
    return target.shown_if(json.loads(answer)[0]["result"], answer)


def _value_is(target: Target) -> dict:
    return {"compare": [{"config": target.name, "value": target.secret}]}


def _etcd_compare(send: Callable[..., str], target: Target, *, is_range: bool = False) -> str:
    compare = {"key": target.name.encode(), "target": "VALUE", "value": target.secret.encode()}
    if is_range:
        compare["range_end"] = target.name.encode() + b"z"
    answer = send(compare=[compare])
    return target.shown_if("succeeded" in answer, answer)


def _matched(caller: Caller, target: Target) -> str:
    """A condition that fails, and so tells that the key exists."""
    answer = caller.http("PUT", f"config/{target.name}", headers={"If-None-Match": "*"})
    return target.shown_if("precondition_failed" in answer, answer)


def _listed(target: Target, ids: list[int]) -> str:
    return target.shown_if(target.lease in ids, ids)


def _numbers(answer: str) -> list[int]:
    return [int(line.split()[1]) for line in answer.splitlines() if line.startswith("  ID: ")]


def _counted(caller: Caller, target: Target) -> str:
    zone = {"key": f"{target.zone}/".encode(), "range_end": f"{target.zone}0".encode()}
    answer = caller.grpc("Range", **zone, count_only=True)
    return target.shown_if("count:" in answer, answer)


def _half_inside(target: Target) -> dict:
    """A write that a writer of ``app/`` may do, and one of ``target`` in the other branch."""
    puts = ([{"put": {"key": key, "value": "new"}}] for key in ("app/more", target.name))
    return dict(zip(("then", "else"), puts, strict=True))


def _etcd_puts(target: Target) -> dict:
    puts = ([{"request_put": {"key": key}}] for key in (b"app/more", target.name.encode()))
    return dict(zip(("success", "failure"), puts, strict=True))


Way = Callable[[Caller, Target], object]
SQL = {"sql": "SELECT key FROM config"}

NAMED_READS: dict[str, Way] = {
    "client get": lambda c, t: c.client.get(t.name),
    "client member": lambda c, t: c.client.member(t.name),
    "client wait": lambda c, t: t.shown_if(c.client.wait_changed(t.name, 0), ""),
    "client compare": lambda c, t: _compared(c, t, when.config(t.name, value=t.secret)),
    "client txn get": lambda c, t: c.client.txn(then=[do.member(t.name)]),
    "cli get": lambda c, t: c.trex("config", "get", t.name),
    "cli compare": lambda c, t: _held(t, c.trex("txn", "-", text=json.dumps(_value_is(t)))),
    "http get": lambda c, t: c.http("GET", f"config/{t.name}"),
    "http member": lambda c, t: c.http("GET", f"members/{t.name}"),
    "http compare": lambda c, t: _held(t, _posted(c, _value_is(t))),
    "http txn get": lambda c, t: _posted(c, {"then": [{"get": {"key": t.name}}]}),
    "http If-None-Match": _matched,
    "grpc get": lambda c, t: c.grpc("Range", key=t.name.encode()),
    "grpc watch": lambda c, t: c.grpc(
        "Watch", create_request={"key": t.name.encode(), "start_revision": t.lease}
    ),
    "grpc compare": lambda c, t: _etcd_compare(lambda **f: c.grpc("Txn", **f), t),
    "grpc compare range": lambda c, t: _etcd_compare(
        lambda **f: c.grpc("Txn", **f), t, is_range=True
    ),
    "json get": lambda c, t: c.gateway("kv/range", key=t.name.encode()),
    "json compare": lambda c, t: _etcd_compare(lambda **f: c.gateway("kv/txn", **f), t),
}
"""These name a key or a member."""

ZONE_READS: dict[str, Way] = {
    "client compare range": lambda c, t: _compared(c, t, when.configs(t.zone, exists=True)),
    "client txn list": lambda c, t: c.client.txn(then=[do.list(t.zone), do.members(t.zone)]),
    "client ring owner": lambda c, t: c.client.owner("key", ring=t.zone),
    "client leases": lambda c, t: _listed(t, [each.id for each in c.client.leases()]),
    "http compare range": lambda c, t: _held(
        t, _posted(c, {"compare": [{"members": t.zone, "exists": True}]})
    ),
    "http txn list": lambda c, t: _posted(c, {"then": [{"list": {"prefix": t.zone}}]}),
    "http same idem. key": lambda c, t: _posted(
        c, {"then": [{"members": {"prefix": t.zone}}]}, headers={"Idempotency-Key": t.zone}
    ),
    "http ring members": lambda c, t: c.http("GET", f"ring/members?ring={t.zone}"),
    "http ring pick": lambda c, t: c.http("GET", f"ring/pick?ring={t.zone}&key=key"),
    "http ring owner": lambda c, t: c.http("GET", f"ring/owner?ring={t.zone}&key=key"),
    "grpc count": _counted,
    "grpc leases": lambda c, t: _listed(t, _numbers(c.grpc("LeaseLeases"))),
    "grpc keys of lease": lambda c, t: c.grpc("LeaseTimeToLive", ID=t.lease, keys=True),
    "json keys of lease": lambda c, t: c.gateway("lease/timetolive", ID=t.lease, keys=True),
}
"""These ask about one zone. All callers use the same Idempotency-Key, the unlimited ones first."""

WHOLE_READS: dict[str, Way] = {
    "client list": lambda c, _: list(c.client.list()),
    "client members": lambda c, _: list(c.client.members()),
    "client locks": lambda c, _: list(c.client.locks()),
    "client watch http": lambda c, _: c.watch(c.http_url),
    "client watch etcd": lambda c, _: c.watch(c.etcd_url),
    "cli export": lambda c, _: c.trex("config", "export"),
    "cli members": lambda c, _: c.trex("members", "list"),
    "cli locks": lambda c, _: c.trex("locks"),
    "http list": lambda c, _: c.http("GET", "config"),
    "http members": lambda c, _: c.http("GET", "members"),
    "http targets": lambda c, _: c.http("GET", "prometheus/targets"),
    "http changes": lambda c, _: c.events(),
    "grpc range": lambda c, _: c.grpc("Range", **ALL),
    "grpc txn range": lambda c, _: c.grpc("Txn", success=[{"request_range": ALL}]),
    "json range": lambda c, _: c.gateway("kv/range", **ALL),
    "cli query": lambda c, _: c.trex("call", "secrets"),
    "http query": lambda c, _: c.http("POST", "service/secrets"),
    "sql": lambda c, _: c.http("POST", "sql", json=SQL),
    "stream": lambda c, _: c.trex("watch", "--since=0", "--kind=claim", "--count=3"),
    "log": lambda c, _: c.log(),
    "backup": lambda c, _: c.backup(),
}
"""These ask for everything, so one answer counts for all zones."""

WRITES: dict[str, Way] = {
    "client put": lambda c, t: c.client.put(t.name, "new"),
    "client txn": lambda c, t: c.client.txn(then=[do.put("app/more", ""), do.leave(t.name)]),
    "client lock": lambda c, t: c.client.execute(ClaimPut("lock", t.name, t.lease)),
    "client revoke lease": lambda c, t: c.client.revoke(t.lease),
    "cli delete": lambda c, t: c.trex("config", "delete", t.name),
    "cli command": lambda c, _: c.trex("call", "touch"),
    "http command": lambda c, _: c.http("POST", "service/touch"),
    "http put": lambda c, t: c.http("PUT", f"config/{t.name}", content="new"),
    "http If-Match": lambda c, t: c.http(
        "DELETE", f"config/{t.name}", headers={"If-Match": f'"{t.lease}"'}
    ),
    "http put member": lambda c, t: c.http("PUT", f"members/{t.name}", json={"lease": t.lease}),
    "http txn": lambda c, t: _posted(c, _half_inside(t)),
    "http revoke lease": lambda c, t: c.http("DELETE", f"leases/{t.lease}"),
    "grpc put": lambda c, t: c.grpc("Put", key=t.name.encode(), prev_kv=True),
    "grpc txn": lambda c, t: c.grpc("Txn", **_etcd_puts(t)),
    "grpc revoke lease": lambda c, t: c.grpc("LeaseRevoke", ID=t.lease),
    "json delete": lambda c, t: c.gateway("kv/deleterange", key=t.name.encode(), prev_kv=True),
}
