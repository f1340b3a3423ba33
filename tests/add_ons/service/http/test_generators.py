"""Generating a client from the OpenAPI document of a service."""

import datetime as dt
import enum
import importlib
import json
import shutil
import subprocess
from dataclasses import dataclass
from typing import Literal, NamedTuple

import anyio
import pytest
from jsonschema_rs import Draft202012Validator
from pydantic import BaseModel, Field

from tests.add_ons.service.http.test_calls import document
from tests.listeners.writes.served import PATIENT_S, serving
from trex_paxos.listeners.http.generators import for_generators
from trex_paxos.service import query
from trex_paxos.testing.cluster import open_cluster

pytestmark = pytest.mark.anyio
GENERATOR = shutil.which("openapi-python-client")


class Mood(enum.Enum):
    QUIET, LOUD = "hi", "HI"


class Cash(BaseModel):
    cents: int = 0


class Card(BaseModel):
    cents: int = 0


class Point(NamedTuple):
    x: float
    y: float


@dataclass
class RowMood:
    """Named as the class that a generator makes for the field ``Row.mood``."""

    at: Point


class Row(BaseModel):
    """With its service, it is named as the listener's own ``MemberRow``."""

    number: int = Field(1, alias="rowNumber")
    paid: Cash | Card = Cash()
    mood: Mood = Mood.LOUD
    size: Literal["auto"] | int = 3
    mixed: Literal[1, "a", True] = "a"
    since: dt.datetime = dt.datetime(2030, 5, 1, tzinfo=dt.UTC)
    tags: dict[str, int] = {"a": 1}


ROW = Row(rowNumber=5, paid=Card(cents=2))


class Member:
    @query
    def row(self) -> Row:
        return ROW

    @query
    def fits(self, row: Row | None, other: RowMood | None = None) -> bool:
        return (row, other) == (ROW, None)


def objects_in(part):
    if isinstance(part, dict):
        yield part
    if isinstance(part, dict | list):
        for each in part.values() if isinstance(part, dict) else part:
            yield from objects_in(each)


@pytest.fixture
async def web(tmp_path):
    async with (
        open_cluster(service=Member, deadline_s=PATIENT_S) as cluster,
        serving(cluster, tmp_path) as web,
    ):
        yield web


async def test_the_document_has_nothing_that_generators_are_known_to_refuse(web):
    described = await document(web)
    schemas = list(objects_in([described["paths"], described["components"]]))
    titles = [each["title"].replace(".", "").lower() for each in schemas if "title" in each]
    assert len(set(titles)) == len(titles) == len(described["components"]["schemas"])
    assert "memberrowmood" not in titles
    for each in schemas:
        assert each.get("items") is not False and "const" not in each
        assert "200" in each or not isinstance(each.get("default"), dict)  # or it is a response
        assert len(set(map(type, each.get("enum", ())))) <= 1


@pytest.mark.parametrize(
    "schema",
    [
        {"type": "array", "prefixItems": [{"const": 1}], "items": False},
        {"type": "array", "maxItems": 0},
        {"enum": [1, "a", "A", True, None, 1.5]},
        {"type": "object", "properties": {"title": {"const": "a"}}},
    ],
)
def test_a_schema_allows_the_same_values_as_before(schema):
    whole = for_generators({"paths": {}, "components": {"schemas": {"S": schema}}})
    old, new = map(Draft202012Validator, (schema, whole["components"]["schemas"]["S"]))
    values = [1, 2, 1.5, 2.5, "a", "A", "b", True, False, None, [], [1], [2], [1, 1]]
    values += [{"title": "a"}, {"title": "b"}]
    assert list(map(new.is_valid, values)) == list(map(old.is_valid, values))


@pytest.mark.skipif(not GENERATOR, reason="openapi-python-client is not on the PATH")
async def test_a_generated_client_sends_a_result_back(web, tmp_path, monkeypatch):
    (tmp_path / "openapi.json").write_text(json.dumps(await document(web)))
    (tmp_path / "config.yaml").write_text("post_hooks: []")
    options = "--path openapi.json --config config.yaml --meta none --output-path made"

    def generate_and_call():
        command = [GENERATOR, "generate", "--fail-on-warning", *options.split()]
        subprocess.run(command, cwd=tmp_path, check=True)
        monkeypatch.syspath_prepend(tmp_path)
        made, row, fits = (
            importlib.import_module(f"made{name}")
            for name in ("", ".api.queries.row", ".api.queries.fits")
        )
        with made.Client(f"http://127.0.0.1:{web.address}") as client:
            result = row.sync(client=client, wait=f"{PATIENT_S}s")
            return fits.sync(client=client, body=fits.FitsBody(row=result), wait=f"{PATIENT_S}s")

    assert await anyio.to_thread.run_sync(generate_and_call) is True
