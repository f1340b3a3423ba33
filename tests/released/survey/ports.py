"""What the HTTP ports of a running cluster serve: routes, etcd's calls and metrics."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any

from tests.helpers.waiting import until
from tests.released.survey import json_keys, variables
from tests.released.survey.session import Port, Session

NOT_SERVED = {404, 405, 501}
ETCD_VERSIONS = ("v3", "v3beta", "v3alpha")


@cache
def _possible_pages(checkout: Path) -> set[str]:
    """Each text of the source that may be the path of a page, such as ``/readyz``."""
    sources = variables.sources(checkout)
    return {path for source in sources for path in re.findall(r'"(/[a-z]+)"', source)}


def monitor(session: Session, port: Port, late_metrics: tuple[str, ...]) -> None:
    """Keep the pages for health and the like, which no document lists, and what they show.

    A port shows the last report of its process. Once it has ``late_metrics``, that report is newer
    than the steps of the tour.
    """
    until(port.is_ready)
    defined = {line.split()[1] for line in defined_metrics()}
    for name in defined.intersection(late_metrics):
        until(lambda name=name: f"\n{name}" in port.get("/metrics"), explain=name.__str__)
    for path in _possible_pages(session.checkout):
        # A port without a login answers 403 for any other path, even one that does not exist.
        if port.ask("GET", path)[0] not in {403, *NOT_SERVED}:
            session.lines.add(f"route {port.name} GET {path}")
    session.lines.update(_metrics(port))
    for path in ("/status", "/version", "/health"):
        session.request(port, f"GET {path}")


def api(port: Port) -> Iterator[str]:
    """The routes of a listener's API. It makes its OpenAPI document from the routes it serves."""
    document = json.loads(port.get("/v1/openapi.json"))
    named = document["components"]["schemas"]
    yield f"route {port.name} GET /v1/openapi.json"
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            route = f"{port.name} {method.upper()} {path}"
            yield f"route {route}"
            for each in operation.get("parameters", ()):
                yield f"http-parameter {route} {each['in']} {each['name']}"
            bodies = {"request": operation.get("requestBody", {}), **operation["responses"]}
            for which, body in bodies.items():
                for content in body.get("content", {}).values():
                    keys = json_keys.of_schema(content.get("schema"), named)
                    yield from (f"http-schema {route} {which} {key}" for key in keys)


def etcd(port: Port, checkout: Path) -> Iterator[str]:
    """The calls of etcd's API that the port answers, with the fields of their messages."""
    is_in_listeners = (checkout / "listeners" / "etcd" / "__init__.py").is_file()
    package = "trex_paxos.listeners.etcd" if is_in_listeners else "trex_paxos.etcd"
    for method in import_module(f"{package}.wire.messages").METHODS.values():
        if method.request.__name__ == "Unserved":
            continue
        yield f"etcd-call {method.path}"
        for message in (method.request, method.response):
            yield from _fields(message.DESCRIPTOR, ())
        for path in (
            f"/{version}/{each}" for version in ETCD_VERSIONS for each in method.json_paths
        ):
            # The port refuses this body once it has found the call, so no call waits or writes.
            if port.ask("POST", path, "no message", read=False)[0] not in NOT_SERVED:
                yield f"route {port.name} POST {path}"


def _fields(message: Any, inside: tuple[str, ...]) -> Iterator[str]:
    for field in message.fields:
        yield f"etcd-field {message.name}.{field.name} {field.number}"
        if field.message_type and message.name not in inside:
            yield from _fields(field.message_type, (*inside, message.name))


def _metrics(port: Port) -> Iterator[str]:
    """The metrics that the port emits now."""
    for name, kind in re.findall(r"^# TYPE (trex_\w+) (\w+)$", port.get("/metrics"), re.MULTILINE):
        yield f"metric {port.name} {name} {kind}"


def defined_metrics() -> Iterator[str]:
    """All metrics with their labels, also those that are emitted only during a fault."""
    module = import_module("trex_paxos.core.monitoring.metrics")
    for table in vars(module).values():
        for each in table if isinstance(table, tuple) else ():
            if isinstance(each, module.Metric):
                yield f"metric-definition {each.name} {each.kind}"
                labels = filter(None, each.label.split(","))
                yield from (f"metric-label {each.name} {label}" for label in labels)
