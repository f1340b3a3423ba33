"""The result of a logged command keeps the text that it has in the last release.

Replicas hash each result, including the text of a rejection. If one were reworded, the old and new
voters of a mixed cluster would appear to diverge. No log reaches every rejection, so this test
compares the strings in the source. To improve such a message, add advice in the client instead.
"""

from __future__ import annotations

import ast
from collections import Counter

import pytest

from tests.helpers.releases import LAST, ROOT, check_out

# The files that compute results, and the only class of each file that does (None: the whole file).
SOURCES = {
    "trex_core/metadata/**/*.py": None,
    "trex_core/errors.py": None,
    "trex_core/machine.py": "GuardedMachine",
    "trex_core/replica.py": "_UserMachine",
}
# The beginnings of the texts in these files that no logged command can reach.
NO_RESULTS = (
    "A member takes its weight times",  # clients add this advice to a result
    "Ring.of() needs tokens_per_weight",  # the state machine always passes it
)


def template_of(text):
    """An f-string without the names of its variables, which may be renamed."""
    name = ast.Name("_")
    parts = [
        ast.FormattedValue(name, part.conversion, part.format_spec)
        if isinstance(part, ast.FormattedValue)
        else part
        for part in text.values
    ]
    return ast.unparse(ast.JoinedStr(parts))


def strings_in(node):
    match node:
        case ast.Expr(value=ast.Constant()) | ast.Assert():  # a docstring or an invariant
            return
        case ast.Constant(value=str(text)):
            yield text
        case ast.JoinedStr():
            yield template_of(node)
            for part in node.values:
                if isinstance(part, ast.FormattedValue):
                    yield from strings_in(part.value)
        case _:
            for child in ast.iter_child_nodes(node):
                yield from strings_in(child)


def strings_of(root, pattern):
    nodes = [node for path in root.glob(pattern) for node in ast.parse(path.read_text()).body]
    if only := SOURCES[pattern]:
        nodes = [node for node in nodes if getattr(node, "name", None) == only]
    texts = (text for node in nodes for text in strings_in(node))
    return Counter(text for text in texts if not text.startswith(NO_RESULTS))


def test_no_text_of_a_result_differs_from_the_last_release(tmp_path):
    check_out(LAST, tmp_path)
    for pattern in SOURCES:
        released, today = strings_of(tmp_path, pattern), strings_of(ROOT, pattern)
        assert released, f"{pattern} has moved, so nothing was compared"
        assert not released - today, f"{pattern} has lost or reworded a string"
        new_sentences = [text for text in today - released if " " in text]
        assert not new_sentences, f"{pattern} has a new text, which old voters would not give"


@pytest.mark.parametrize(
    ("changed", "is_same"),
    [
        ('f"{name}: over {most} bytes"', True),
        ('f"{key!r}: over {limit} bytes"', False),
        ('f"{key}: over {limit:,} bytes"', False),
        ('f"{key}: more than {limit} bytes"', False),
    ],
)
def test_only_the_names_of_variables_are_ignored(changed, is_same):
    before = list(strings_in(ast.parse('text = f"{key}: over {limit} bytes"')))
    assert (list(strings_in(ast.parse(f"text = {changed}"))) == before) == is_same
