"""Each cell of "JSON in dumps, HTTP and trex call" in docs/add-ons/service-rules.md is true."""

import ast
import json
import sys
from collections import deque
from dataclasses import dataclass, fields
from datetime import date
from decimal import Decimal
from enum import IntEnum
from pathlib import Path
from typing import NamedTuple

import anyio
import pytest
from pydantic import BaseModel, SecretStr

from tests.helpers.readme import README
from tests.listeners.writes.served import PATIENT_S, serving
from trex_paxos.service import command, query
from trex_paxos.testing import open_cluster

pytestmark = pytest.mark.anyio
PAGE = README.parent / "docs" / "add-ons" / "service-rules.md"


class Size(IntEnum):
    LARGE = 3


class Point(NamedTuple):
    x: int
    y: int


@dataclass
class Payment:
    amount: int


@dataclass
class Transfer:
    to: str


class Login(BaseModel):
    pin: SecretStr


@dataclass
class Values:
    """A field for each row of the table, in its order."""

    large: int
    infinite: float
    printable: bytes
    binary: bytes
    price: Decimal
    day: date
    size: Size
    point: Point
    numbers: set[int]
    queue: deque[int]
    by_number: dict[int, str]
    by_pair: dict[tuple[int, int], str]
    first: Payment | Transfer
    later: Payment | Transfer
    login: Login


NAMES = [each.name for each in fields(Values)]


class Keeper:
    kept: Values | None

    def __init__(self) -> None:
        self.kept = None

    @query
    def last(self) -> Values | None:
        return self.kept

    @command
    def keep(
        self,
        large: int,
        infinite: float,
        printable: bytes,
        binary: bytes,
        price: Decimal,
        day: date,
        size: Size,
        point: Point,
        numbers: set[int],
        queue: deque[int],
        by_number: dict[int, str],
        by_pair: dict[tuple[int, int], str],
        first: Payment | Transfer,
        later: Payment | Transfer,
        login: Login,
    ) -> Values:
        """Each value is an argument of its own, because ``trex call`` reads only those as text."""
        given = locals()
        self.kept = Values(*(given[name] for name in NAMES))
        return self.kept


def columns() -> list[dict[str, str]]:
    """Each column of the table, with its cells by the names of their values."""
    section = PAGE.read_text().partition("## JSON in dumps")[2].partition("\n## ")[0]
    lines = [line for line in section.splitlines() if line.startswith("| `")]
    rows = []
    for line in lines:
        row = []
        for cell in line.strip("| ").split(" | "):
            row.append(row[-1] if cell == "the same" else cell.split("`")[1])
        rows.append(row)
    return [dict(zip(NAMES, column, strict=True)) for column in zip(*rows, strict=True)]


def parsed(column: dict[str, str]) -> dict[str, object]:
    return {name: json.loads(cell) for name, cell in column.items()}


def typed(cell: str) -> str:
    """The word that bash makes of a cell."""
    return ast.literal_eval(cell[1:]) if cell.startswith("$'") else cell


async def trex(cluster, *words: str):
    program = Path(sys.executable).with_name("trex")
    options = ["--config", str(cluster.config_path), "--deadline", str(PATIENT_S)]
    return await anyio.run_process([program, *words, *options], check=False)


async def printed(cluster, *words: str) -> object:
    ran = await trex(cluster, *words)
    assert ran.returncode == 0, ran.stderr
    return json.loads(ran.stdout)


async def test_each_cell_is_what_the_product_prints_or_takes(tmp_path):
    in_python, dump, result, http_argument, word = columns()
    values = {name: eval(cell) for name, cell in in_python.items()}
    async with (
        open_cluster(1, service=Keeper, deadline_s=PATIENT_S) as cluster,
        serving(cluster, tmp_path) as web,
    ):
        keeper = await cluster.service()
        await keeper.keep(**values)
        assert await printed(cluster, "service", "dump", "kept") == parsed(dump)
        assert (await web.post("service/last")).json == parsed(result)

        words = {name: typed(cell) for name, cell in word.items()}
        ran = await trex(cluster, "call", "keep", *words.values())
        assert ran.returncode == 2 and b"'by_pair'" in ran.stderr
        assert await printed(cluster, "call", "last", "--json") == parsed(result)
        await printed(cluster, "call", "keep", *(words | {"by_pair": "{}"}).values())
        assert await keeper.last() == Values(**values | {"by_pair": {}})

        refused = await web.post("service/keep", parsed(http_argument))
        assert refused.error == (400, "invalid") and "infinite" in refused.json["message"]
        finite = {"infinite": 0.5}
        await web.post("service/keep", parsed(http_argument) | finite)
        assert await keeper.last() == Values(**values | finite)
