"""Patterns for names, against a second implementation that compares part by part."""

from __future__ import annotations

import string
from itertools import product

import pytest

from trex_paxos.core.access.patterns import (
    PATTERN_CHARS_MAX,
    fits,
    plain_name,
    starred_part,
    why_no_pattern,
)

OF_LABELS = set(string.ascii_lowercase + string.digits + "-_")
OF_SEGMENTS = OF_LABELS | set(string.ascii_uppercase + ".")
SMALL = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)
KELVIN = "\u212a"
"""No ASCII, but "k" in lower case."""


def texts(letters: str, most: int) -> list[str]:
    return ["".join(each) for size in range(most + 1) for each in product(letters, repeat=size)]


def is_label(part: str) -> bool:
    return 0 < len(part) <= 63 and set(part) <= OF_LABELS


def is_segment(part: str) -> bool:
    return 0 < len(part) <= 200 and set(part) <= OF_SEGMENTS and part not in (".", "..")


def twin_is_pattern(pattern: str) -> bool:
    if pattern.startswith("spiffe://"):
        domain, *parts = pattern.split("/")[2:]
        if not parts or not all(map(is_label, domain.split("."))):
            return False
        is_part = is_segment
    else:
        parts, is_part = pattern.split("."), is_label
    return parts.count("*") <= 1 and all(part == "*" or is_part(part) for part in parts)


def twin_star(pattern: str, name: str) -> str | None:
    """The part for the star, "" without a star, or None if the name does not fit."""
    if pattern.startswith("spiffe://"):
        wanted, found, is_part = pattern.split("/"), name.split("/"), is_segment
    else:
        wanted, found, is_part = pattern.split("."), name.translate(SMALL).split("."), is_label
    if len(wanted) != len(found):
        return None
    pairs = list(zip(wanted, found, strict=True))
    if not all(is_part(part) if want == "*" else part == want for want, part in pairs):
        return None
    return next((part for want, part in pairs if want == "*"), "")


@pytest.mark.parametrize("start", ["", "spiffe://", "spiffe://d/"])
def test_all_short_patterns_are_judged_as_by_the_twin(start):
    for text in texts("aA.*/\n", 5):
        assert (not why_no_pattern(start + text)) == twin_is_pattern(start + text), repr(text)


@pytest.mark.parametrize(
    ("start", "starts_of_names"),
    [("", [""]), ("spiffe://d/", ["spiffe://d/", "spiffe://d", "SPIFFE://d/", "spiffe://D/"])],
    ids=["hosts", "uris"],
)
def test_all_short_names_fit_as_by_the_twin(start, starts_of_names):
    patterns = [start + text for text in texts("k.*/", 3) if twin_is_pattern(start + text)]
    ends = texts(f"kK.*/\n\0{KELVIN}", 3) + texts("k./", 5)
    fitted = 0
    for pattern, name in product(patterns, map("".join, product(starts_of_names, ends))):
        part = twin_star(pattern, name)
        assert fits(pattern, name) == (part is not None), (pattern, name)
        if part is not None:
            assert starred_part(pattern, plain_name(name)) == part
            fitted += 1
    assert fitted > 30


def test_lengths_are_limited():
    assert fits("*.a", "x" * 63 + ".a")
    assert not fits("*.a", "x" * 64 + ".a")
    assert fits("spiffe://d/*", "spiffe://d/" + "x" * 200)
    assert not fits("spiffe://d/*", "spiffe://d/" + "x" * 201)
    longest = "a." * (PATTERN_CHARS_MAX // 2 - 1) + "aa"
    assert why_no_pattern(longest) == ""
    assert why_no_pattern(longest + "a") == "a pattern may have at most 512 characters"


def test_a_bad_pattern_gets_advice():
    assert "Write one rule for each" in why_no_pattern("*.*.example.com")
    assert "A * stands for one whole part" in why_no_pattern("web-*.example.com")
