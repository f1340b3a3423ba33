"""A tour of a real listener beside one voter: HTTP, etcd's API, SQL and metrics.

The nodes of a store and a group of workers are here too, because a listener shows them.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from tests.helpers.waiting import until
from tests.released.survey import ports
from tests.released.survey.data import TRANSACTION
from tests.released.survey.session import PATIENT_S, Port, Session, options

COLUMNS = "SELECT table_name, column_name FROM information_schema.columns"
FUNCTIONS = {
    "members_at": "1",
    "member_health_at": "1",
    "members_down_at": "now()",
    "config_at": "1",
    "ring_members_at": "1",
    "diff": "1, 2",
}
"""The table functions of SQL, with arguments for them."""
LATE_METRICS = ("trex_ring_zone_loss_share", "trex_partitions_workers", "trex_etcd_ready")
NODES = ("store-1", "store-2")
TEMPLATE = """{{ config.colour }} {{ members("default") | length }}
{% for each in serving("default") -%}
{{ each.id }} {{ each.address }} {{ each.host }} {{ each.ip }} {{ each.port }}
{{ each.zone }} {{ each.weight }} {{ each.state }} {{ each.attributes.rack }}
{% endfor %}"""
"""Uses each name that ``trex render`` gives to a template, and fails if one is gone."""


def lines(checkout: Path) -> set[str]:
    session = Session(checkout)
    with session.cluster(1) as cluster:
        opened = session.ports("trex-listener run", "--http", "--health", "--etcd")
        writes = ["--http-write"] if session.has("trex-listener run", "--http-write") else []
        insecure = [f"{flag}-insecure" for flag in opened if flag != "--health"]
        cluster.start_voters()
        session.start_listener(cluster, *options(opened), *writes, *insecure)
        session.trex("config put", "colour green")
        session.trex("members join", "one --address 127.0.0.1:1 --zone a --attribute rack=r1")
        session.trex("config put", "shape round")
        session.trex("watch", "--since 0 --count 3")  # the first may be the even ring's setting
        _partitions(session, cluster)
        for port in opened.values():
            until(port.is_ready)
        if web := opened.get("--http"):
            session.lines.update(ports.api(web))
            _requests(session, web)
            _holders(session, web)
            _render(session, cluster, web)
            _nodes(session, web)
        _sql(session, cluster)
        _listeners(session)
        if "--etcd" in opened:
            session.lines.update(ports.etcd(opened["--etcd"], checkout))
        for flag, port in opened.items():
            ports.monitor(session, port, () if flag == "--etcd" else LATE_METRICS)
        session.lines.update(ports.defined_metrics())
        session.trex("partitions drain", "jobs worker")
        session.trex("partitions end-hold", "jobs worker")
    return session.lines


def _partitions(session: Session, cluster: Any) -> None:
    if not session.has("trex partitions run"):
        return
    session.trex("partitions add", "jobs first second")
    session.trex("partitions remove", "jobs second")
    session.hold(cluster, "partitions run", "jobs", "--name", "worker")
    session.trex("partitions")
    session.trex("partitions show", "jobs")
    session.trex("partitions owner", "jobs first")
    if session.has("trex partitions delete"):
        session.trex("partitions add", "typo first")
        session.trex("partitions delete", "typo")


def _requests(session: Session, web: Port) -> None:
    Path("binary").write_bytes(b"\xff")
    session.trex("config put", "binary --file binary")
    key, member = "/v1/config/{key}", "/v1/members/{id}"
    session.request(web, f"PUT {key}", "/v1/config/web", "value")
    session.request(web, f"DELETE {key}", "/v1/config/web")
    session.request(web, f"PUT {member}", "/v1/members/web", {"zone": "b"})
    session.request(web, f"DELETE {member}", "/v1/members/web")
    session.request(web, "POST /v1/txn", body=TRANSACTION)
    if granted := session.request(web, "POST /v1/leases", body={"ttl_ms": 600_000}):
        lease = f"/v1/leases/{granted['lease']}"
        session.request(web, "POST /v1/leases/{lease}/renew", f"{lease}/renew")
        session.request(web, "GET /v1/leases/{lease}", lease)
        session.request(web, "DELETE /v1/leases/{lease}", lease)
    session.request(web, f"GET {key}", "/v1/config/binary?read=linearizable")
    session.request(web, f"GET {key}", "/v1/config/nothing")
    session.request(web, f"GET {member}", "/v1/members/one")
    for path in ("config", "members", "ring", "ring/members", "rings", "prometheus/targets"):
        session.request(web, f"GET /v1/{path}")
    session.request(web, "GET /v1/ring/owner", "/v1/ring/owner?key=apple")
    session.request(web, "GET /v1/ring/pick", "/v1/ring/pick?key=apple")
    session.request(web, "GET /v1/partitions/route", "/v1/partitions/route?group=jobs&key=first")
    session.request(web, "POST /v1/sql", body={"sql": "SELECT 1"})


def _holders(session: Session, web: Port) -> None:
    """A lock and an election, each with a holder and a waiter, and a member that reports."""
    if f"route {web.name} PUT /v1/locks/{{name}}" not in session.lines:
        return
    leases = [
        session.request(web, "POST /v1/leases", body={"ttl_ms": 600_000})["lease"] for _ in range(5)
    ]
    unused = iter(leases)
    for path in ("/v1/locks", "/v1/elections"):
        for value in ("holds", "waits"):
            asked = f"{path}/web?lease={next(unused)}"
            session.request(web, f"PUT {path}/{{name}}", asked, {"value": value})
        session.request(web, f"GET {path}/{{name}}", f"{path}/web")
        session.request(web, f"GET {path}")
    own = f"reports?lease={next(unused)}"
    session.request(web, "PUT /v1/registrations/{id}", f"/v1/registrations/{own}", {"zone": "b"})
    session.request(web, "PUT /v1/health/{id}", f"/v1/health/{own}", {"status": "passing"})
    for lease in leases:
        session.request(web, "DELETE /v1/leases/{lease}", f"/v1/leases/{lease}")


def _render(session: Session, cluster: Any, web: Port) -> None:
    """This command has no JSON. Its users rely on the names in a template, and on a variable."""
    if not session.has("trex render"):
        return
    template, printed = Path("all.j2").absolute(), Path("variables").absolute()
    template.write_text(TEMPLATE)
    source = "--via", f"http://{web.address}", "--deadline", str(PATIENT_S)
    target = "--to", template.with_suffix(".conf"), "--check", f"env > '{printed}'"
    if session.run(cluster, "render", template, "--once", *source, *target):
        session.add_child_variables("render", printed.read_text())


def _listeners(session: Session) -> None:
    if not session.has("trex listeners"):
        return
    until(lambda: session.trex("listeners", code=None, keep=False))
    session.trex("listeners")
    session.trex("listeners", "--slot 1000000 --wait 0", code=1)


def _nodes(session: Session, web: Port) -> None:
    """Two nodes without data."""
    if f"route {web.name} PUT /v1/nodes/{{id}}" not in session.lines:
        return
    session.trex("ring create", "store --prefix store- --replicas 2 --min-current 1")
    reports = {}
    for node in NODES:
        lease = session.request(web, "POST /v1/leases", body={"ttl_ms": 600_000})["lease"]
        held = {"lease": lease, "label": "", "zone": node}
        label = session.request(web, "PUT /v1/nodes/{id}", f"/v1/nodes/{node}", held)["label"]
        reports[node] = {"lease": lease, "label": label}

    def have_joined() -> bool:
        statuses = {_work(web, node, reports) for node in reports}
        return statuses == {"current"} and not session.trex(
            "ring plans", "--ring store", keep=False
        )

    until(have_joined)
    session.request(web, "GET /v1/members")
    session.trex("ring", "--ring store")
    session.trex("ring health", "--ring store")
    session.trex("ring owner", "apple --ring store")
    session.trex("members list")
    session.trex("ring may-stop", "store-1", code=None)
    session.trex("ring hold-out", "store-2 --why test")
    session.trex("ring let-in", "store-2")
    session.trex("ring set", "--replicas 1 --ring store")
    session.trex("ring plans", "--ring store")


def _work(web: Port, node: str, reports: dict[str, dict]) -> str:
    """Ask for a node's work, put into its report that it is done, and return the node's status."""

    def post(path: str, body: dict) -> dict:
        status, text = web.ask("POST", f"/v1/{path}", body)
        assert status == 200, text
        return json.loads(text)

    def copied(source: str, stamp: str) -> dict:
        own = reports[source]
        begun = post(f"answers/{source}/begin", {"lease": own["lease"], "stamp": stamp})
        end = {"ticket": begun["ticket"], "label": own["label"], "heard": begun["heard"]}
        return {"id": source, "stamp": post(f"answers/{source}/end", end)["stamp"]}

    work = post(f"nodes/{node}/work?wait=50ms", reports[node])
    answers = [copied(each["id"], each["stamp"]) for each in work["copies"]]
    reports[node] |= {"ticket": work["ticket"], "answers": answers}
    return work["status"]


def _sql(session: Session, cluster: Any) -> None:
    store = cluster.directory / "web"
    until(lambda: any(store.glob("*.sock")))
    for row in session.trex("sql", f"'{COLUMNS}' --dir {store}") or ():
        session.lines.add(f"sql {row['table_name']}.{row['column_name']}")
    for function, arguments in FUNCTIONS.items():
        query = f"SELECT column_name FROM (DESCRIBE SELECT * FROM {function}({arguments}))"
        # An older release refuses a function that it does not have.
        for row in session.trex("sql", f"'{query}' --dir {store}", code=None) or ():
            session.lines.add(f"sql {function}().{row['column_name']}")
    # The keys of these rows are the columns that were asked for.
    session.lines -= {line for line in session.lines if line.startswith("json trex sql ")}
