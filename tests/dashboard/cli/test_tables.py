"""Tables of many rows look like those of few."""

from __future__ import annotations

import pytest

from trex_paxos.dashboard.cli import tables

ROWS = [
    {"id": "node-1", "address": None, "joined_slot": 7, "attributes": {"rack": "語 4"}},
    {"id": "node-23", "address": "10.0.0.1:7", "joined_slot": 1200, "attributes": {}},
]


def printed(capsys, rows, many_rows, monkeypatch) -> str:
    monkeypatch.setattr(tables, "MANY_ROWS", many_rows)
    tables.show(rows, as_json=False)
    return capsys.readouterr().out


@pytest.mark.parametrize("rows", [ROWS, ROWS[:1], [*ROWS, ROWS[0] | {"id": "two\nlines"}]])
def test_the_quick_way_prints_the_same(rows, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "100")
    quick = printed(capsys, rows, 0, monkeypatch)
    assert quick == printed(capsys, rows, 1000, monkeypatch)
    assert "node-1" in quick and "rack=語 4" in quick


def test_what_must_be_broken_is_left_to_rich():
    wide = [{"text": "word " * 50}]
    assert tables._lines(["text"], wide, 80, verbatim=False) == []
    assert tables._lines(["text"], wide, 400, verbatim=False)
