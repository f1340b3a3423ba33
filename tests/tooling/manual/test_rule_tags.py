"""Each rule has one tag, and a reader can look up all that the repository cites."""

from __future__ import annotations

import pytest

from tests.tooling.manual.rules import Rule, definitions, faults, listing, read_texts

LISTED = (
    '"""Doors.\n\n- {g}1. A door is\n  shut.\n- {g}10. It has a ``key``.\n- {g}2. It opens.\n"""\n'
)
ALIGNED = (
    '"""Walls.\n\n{g}3  A wall\n    stands.\n{g}11 It is high.\n\n{g}3 and {g}11 are cited.\n"""\n'
)


def sample(text):
    """The faulty text is put together here, so that this file passes the check too."""
    return text.format(g="G", rule="Rule", section="§", md="md")


def test_all_that_the_repository_cites_can_be_looked_up():
    texts = read_texts()
    assert {
        "trex_core/eras.py",
        "tests/scenarios/accept.json",
        "docs/internals/protocol.md",
    } <= set(texts)
    assert not list(faults(texts))


def test_both_forms_of_a_definition_are_read():
    rules = definitions({"doors.py": sample(LISTED), "walls.py": sample(ALIGNED)})
    assert rules == [
        Rule(sample("{g}1"), "doors.py", "A door is shut."),
        Rule(sample("{g}2"), "doors.py", "It opens."),
        Rule(sample("{g}3"), "walls.py", "A wall stands."),
        Rule(sample("{g}10"), "doors.py", "It has a ``key``."),
        Rule(sample("{g}11"), "walls.py", "It is high."),
    ]


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("\nshut()  # {g}4", "other.py:2: {g}4 is not defined"),
        ('assert shut, "{g}{g}1: open"', "other.py:1: {g}{g}1 is not defined"),
        ("\n- {g}1. A door is open.", "other.py: {g}1 is also defined in doors.py"),
        ("\n{g}2  It shuts.", "other.py: {g}2 is also defined in doors.py"),
        ("# {rule} 14 forbids it", "other.py:1: a number alone"),
        ("# {rule}s\n# 2 and 3", "other.py:1: a number alone"),
        ("# DESIGN {section}3", "other.py:1: DESIGN is not in the repository"),
        ("# see RING.{md}", "other.py:1: RING.{md} is not in the repository"),
    ],
    ids=[
        "unknown",
        "unknown-list",
        "twice",
        "twice-aligned",
        "number",
        "wrapped",
        "section",
        "file",
    ],
)
def test_a_fault_is_found(text, fault):
    (found,) = faults({"doors.py": sample(LISTED), "other.py": sample(text)})
    assert found.startswith(sample(fault))


def test_what_can_be_looked_up_is_no_fault():
    text = "# {g}1 to {g}10, docs/DOORS.{md}, PMS §2.2, RFC 5401 §3, F2, SHA256  # noqa: E501"
    texts = {"doors.py": sample(LISTED), sample("docs/DOORS.{md}"): "", "other.py": sample(text)}
    assert not list(faults(texts))


def test_the_page_has_each_rule_below_its_module(tmp_path):
    (tmp_path / "voters").mkdir()
    (tmp_path / "voters" / "doors.py").write_text(sample(LISTED))
    assert listing(tmp_path) == sample(
        "## {g}1 to {g}10\nDoors. [Source](../../voters/doors.py)\n\n"
        "- **{g}1** A door is shut.\n- **{g}2** It opens.\n- **{g}10** It has a `key`.\n"
    )
