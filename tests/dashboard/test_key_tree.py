"""The tree of keys against a tree that is really built; the search; values as lines."""

import random

import pytest
from rich.cells import cell_len

from tests.helpers.work import Work
from trex_paxos.core.metadata.ordered import Ordered
from trex_paxos.dashboard.key_tree import STEP_KEYS, KeySearch, KeyTree, Spot
from trex_paxos.dashboard.key_values import SHOWN_MAX, key_lines, value_lines

SHAPES = {
    "flat": lambda at: f"app/{at:06}",
    "folders": lambda at: f"user/{at:06}/name",
    "deep": lambda at: "/".join(f"{at:018b}"),
}


def tree_of(*keys, text=""):
    tree = KeyTree()
    tree.show(Ordered.of(sorted(keys)), text)
    return tree


def rows_of(tree, lines=1000):
    return [(row.depth, row.name, tree.count(row)) for row in tree.window(lines)[0]]


def built(keys, is_open, prefix="", depth=0):
    """The rows of the tree, made in the obvious way."""
    groups = {}
    for key in sorted(keys):
        part, slash, _ = key[len(prefix) :].partition("/")
        groups.setdefault((prefix + part + slash, bool(slash)), []).append(key)
    for (path, is_prefix), below in groups.items():
        if is_prefix:
            longer = (below[0][: at + 1] for at, each in enumerate(below[0]) if each == "/")
            path = max((p for p in longer if all(key.startswith(p) for key in below)), key=len)  # noqa: PLW2901
        yield path, is_prefix, depth, len(below)
        if is_prefix and is_open(path):
            yield from built(below, is_open, path, depth + 1)


def found(search, keys, text):
    while (matches := search.step(keys, text)) is None:
        pass
    return matches


def test_empty_parts_and_a_key_that_is_also_a_prefix_have_rows_of_their_own():
    tree = tree_of("a", "a-", "a/", "a//b", "a/b", "/a", "x/y/z/a", "x/y/z/aa", text="a")
    assert rows_of(tree) == [
        (0, "/", 1), (1, "a", 1),
        (0, "a", 1), (0, "a-", 1),
        (0, "a/", 3), (1, "", 1), (1, "/", 1), (2, "b", 1), (1, "b", 1),
        (0, "x/y/z/", 2), (1, "a", 1), (1, "aa", 1),
    ]  # fmt: skip


@pytest.mark.parametrize("seed", range(12))
def test_any_moves_and_changes_show_a_part_of_the_true_tree(seed):
    chance = random.Random(seed)
    keys, text, tree, search = set(), "", KeyTree(), KeySearch()
    for _ in range(150):
        before = tree.cursor
        match chance.choice("kkkkkmmmmooocfe"):
            case "k":
                for _ in range(3):
                    keys ^= {"".join(chance.choices("a0.///\U0010ffff", k=chance.randint(1, 4)))}
                if before and chance.random() < 0.2:
                    keys.discard(before.path)
                tree.show(found(search, Ordered.of(sorted(keys)), text), text)
                if before and not before.is_prefix and tree._has_moved:
                    assert tree.cursor.spot == before.spot, "the cursor keeps its key"
            case "m":
                tree.move(chance.randint(-4, 4))
            case "o":
                tree.open()
            case "c":
                tree.close()
            case "f":
                text = chance.choice(("", "", "a", "/."))
                tree.show(found(search, Ordered.of(sorted(keys)), text), text)
            case "e":
                chance.choice((tree.to_first, tree.to_last))()
        there = {key for key in keys if text in key}
        gone = {tree.cursor.path} - there if tree.cursor and not tree.cursor.is_prefix else set()
        whole = list(
            built(there | gone, lambda p: p not in tree._closed if tree.text else p in tree._opened)
        )
        rows, line = tree.window(7)
        shown = [(row.path, row.is_prefix, row.depth, row.end - row.start) for row in rows]
        first = whole.index(shown[0]) if whole else 0
        assert shown == whole[first : first + 7] and len(shown) == min(7, len(whole))
        assert not rows or rows[line] is tree.cursor
        for row in rows:
            if row.is_prefix:
                assert tree.count(row) == sum(key.startswith(row.path) for key in there)


def test_the_cursor_keeps_its_line_while_keys_come_above_it():
    keys = [f"k{at:03}" for at in range(100)]
    tree = tree_of(*keys)
    tree.move(50)
    tree.window(10)
    tree.move(-4)
    assert tree.window(10)[1] == 5
    tree.show(Ordered.of(sorted([*keys, "a", "k044x", "k045x"])))
    rows, line = tree.window(10)
    assert (line, rows[line].path, rows[line - 1].path) == (5, "k046", "k045x")


def test_the_cursor_keeps_its_row_when_a_prefix_above_it_gets_a_row():
    tree = tree_of("a/b/c/1", "a/b/c/2")
    tree.to_last()
    tree.show(Ordered.of(["a/b/c/1", "a/b/c/2", "a/x"]))
    assert tree.cursor.spot == Spot("a/b/c/", is_prefix=True)


def test_a_key_that_a_filter_found_stays_selected_without_the_filter():
    keys = Ordered.of(["a/1", "b/c/2", "b/d/3"])
    tree = KeyTree()
    for text in ("", "3", ""):
        tree.show(found(KeySearch(), keys, text), text)
    assert tree.cursor.path == "b/d/3"
    assert [name for _, name, _ in rows_of(tree)] == ["a/", "b/", "c/", "d/", "3"]


def test_the_deepest_keys_need_no_recursion():
    tree = tree_of(*("/" * depth + "k" for depth in range(1024)), text="k")
    assert tree.cursor.depth == 1023 and len(tree.window(20)[0]) == 20
    tree.to_last()
    assert tree.cursor.path == "k"


@pytest.mark.parametrize("shape", SHAPES)
def test_a_screen_of_200_000_keys_costs_about_as_much_as_one_of_2_000(shape):
    def cost(count):
        keys = Ordered.of(map(SHAPES[shape], range(count)))
        changed = keys.edited([SHAPES[shape](7)], [SHAPES[shape](count)])
        tree = KeyTree()
        with Work() as work:
            tree.show(keys)
            for _ in range(40):
                tree.open()
            for step in (tree.to_last, tree.to_first, lambda: tree.move(20), tree.close):
                step()
                tree.window(20)
            tree.show(changed)
            assert tree.window(20)[0]
        return work.lines

    assert cost(200_000) < 2 * cost(2_000)


def test_a_search_takes_short_steps_and_then_looks_only_at_what_changed():
    keys = Ordered.of(map(SHAPES["flat"], range(200_000)))
    search, matches, steps = KeySearch(), None, []
    while matches is None:
        with Work() as work:
            matches = search.step(keys, "77")
        steps.append(work.lines)
    assert list(matches) == [key for key in keys if "77" in key]
    assert max(steps) < 3 * STEP_KEYS < len(keys) / 8
    with Work() as work:
        after = search.step(keys.edited(["app/000077"], ["app/77"]), "77")
    assert list(after) == [*list(matches)[1:], "app/77"]
    assert work.lines < len(keys) / 16


def test_json_is_indented_and_otherwise_left_as_it_was_written():
    shown = value_lines('{"a":1.10,"a":[1e999,"\\u00e9"]}', 40)
    assert shown.form == "JSON, indented"
    assert "".join(shown.lines).replace(" ", "") == '{"a":1.10,"a":[1e999,"\\u00e9"]}'
    assert shown.lines[1] == '  "a": 1.10,'


@pytest.mark.parametrize(
    "text", ["{a}", "[" * 60_000, "[" * 500 + "1," * 2_000 + "1" + "]" * 500, "[1] x"], ids=len
)
def test_what_is_not_json_or_would_grow_too_much_is_text(text):
    shown = value_lines(text, 40)
    assert (shown.form, "".join(shown.lines)) == ("text", text)


def test_lines_keep_every_character_and_fit():
    assert value_lines("  a\n\n\x1b[2J\tb\r\n", 8).lines == (
        '"  a',
        "",
        r"\x1b[2J\t"[:8],
        r"tb\r",
        '"',
    )
    wide = value_lines("a" + "日本語 é" * 30, 11).lines
    assert "".join(wide) == "a" + "日本語 é" * 30 and max(map(cell_len, wide)) <= 11
    assert sum(map(len, value_lines("x" * (1 << 20), 40).lines)) == SHOWN_MAX
    assert value_lines("", 40).form == "empty"
    assert key_lines("abcdefghijklmnop\n", 5, 2) == ("…mnop", r"\n")


def test_bytes_are_in_hex():
    assert value_lines(b"\xff\x1bABCDEFG", 40).lines == (
        "0000 ff 1b 41 42 43 44 45 46  ..ABCDEF",
        "0008 47                       G",
    )
