"""Tables fit a terminal, lose no value, and look the same with and without Rich."""

from __future__ import annotations

import io
import re
from contextlib import redirect_stdout

import pytest
from hypothesis import given
from hypothesis import strategies as st
from rich.cells import cell_len

from trex_paxos.cli import tables
from trex_paxos.cli.commands import sql

ROWS = [
    {"id": "node-1", "address": None, "joined_slot": 7, "attributes": {"rack": "語 4"}},
    {"id": "node-23", "address": "10.0.0.1:7", "joined_slot": 1200, "attributes": {}},
]


def printed(capsys, rows, many_rows, monkeypatch) -> str:
    monkeypatch.setattr(tables, "MANY_ROWS", many_rows)
    monkeypatch.setattr(tables, "_plain_width", lambda: 0)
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


@pytest.mark.parametrize("letter", ["x", "語"])
@pytest.mark.parametrize("length", [60, 900])
def test_many_rows_are_wrapped_without_rich(letter, length, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    rows = [{"key": "k" * 30, "value": letter * length + "\nend", "slot": n} for n in range(3)]
    drawn = printed(capsys, rows, 1000, monkeypatch)
    monkeypatch.setattr("rich.console.Console.print", None)
    assert printed(capsys, rows, 0, monkeypatch) == drawn


VALUES = st.none() | st.booleans() | st.integers() | st.text("ab 語é\u0301\n\t", max_size=30)


def shown(rows, columns: int, encoding: str, *, terminal: bool, with_rich: bool, **more) -> str:
    stream = io.TextIOWrapper(io.BytesIO(), encoding, errors="replace")
    stream.isatty = lambda: terminal
    with pytest.MonkeyPatch.context() as patch, redirect_stdout(stream):
        patch.setenv("COLUMNS", str(columns))
        patch.setenv("TERM", "xterm")
        if with_rich:
            patch.setattr(tables, "_plain_width", lambda: 0)
        tables.show(rows, as_json=False, **more)
    stream.seek(0)
    return stream.read()


@given(
    st.lists(st.fixed_dictionaries({"key": VALUES, "long_name": VALUES}), min_size=1, max_size=3),
    st.integers(10, 80),
    st.sampled_from(["utf-8", "ascii"]),
)
def test_a_table_is_the_same_with_and_without_rich(rows, columns, encoding):
    def both(terminal: bool) -> list[str]:
        return [shown(rows, columns, encoding, terminal=terminal, with_rich=r) for r in (0, 1)]

    plain, rich = both(terminal=False)
    assert plain == rich
    plain, rich = both(terminal=True)
    assert plain.startswith("\x1b[1m") and rich.startswith("\x1b[1m"), "headings are bold"
    assert re.sub(r"\x1b\[\d+m", "", plain) == re.sub(r"\x1b\[\d+m", "", rich)


@given(
    st.lists(st.tuples(st.integers(1, 30), st.text("#語 ", max_size=90)), min_size=1, max_size=6),
    st.integers(20, 100),
    st.booleans(),
    st.sampled_from([0, tables.MANY_ROWS]),
)
def test_a_table_fits_or_is_a_list_and_nothing_is_cut(cells, columns, verbatim, many_rows):
    row = {f"{n}{'_x' * length}": f"#{value}" for n, (length, value) in enumerate(cells)}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tables, "MANY_ROWS", many_rows)
        text = shown([row], columns, "utf-8", terminal=True, with_rich=False, verbatim=verbatim)
    text = re.sub(r"\x1b\[\d+m", "", text)
    if text.startswith("── 1 ──"):
        assert all(value.rstrip() in text for value in row.values()), "each on one line, to copy"
    else:
        assert max(map(cell_len, text.splitlines())) <= columns
    for letter in "#語x":
        assert text.count(letter) == "".join([*row, *row.values()]).count(letter)


@pytest.mark.parametrize("many_rows", [0, tables.MANY_ROWS])
def test_long_names_of_a_query_make_a_list(many_rows, monkeypatch):
    monkeypatch.setattr(tables, "MANY_ROWS", many_rows)
    row = {f"slot_of_the_last_change_{number}": number for number in range(4)}
    text = shown([row], 80, "utf-8", terminal=True, with_rich=False, verbatim=True)
    assert "── 1 ──" in text and all(name in text for name in row)


def test_a_pipe_gets_every_column_and_one_line_for_each_row(capsys, monkeypatch):
    for name in ("COLUMNS", *tables.RICH_VARIABLES):
        monkeypatch.delenv(name, raising=False)
    row = {"key": "k" * 60, "zone": None, "value": "v" * 200}
    tables.show([row, row], as_json=False)
    head, _, *lines = capsys.readouterr().out.splitlines()
    assert head.split() == list(row)
    assert [line.split() for line in lines] == [["k" * 60, "-", "v" * 200]] * 2


def test_no_column_of_a_query_replaces_another():
    assert sql._unique(("a", "a", "a_2", "a")) == ["a", "a_3", "a_2", "a_4"]
