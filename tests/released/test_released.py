"""Everything in the list of a release is still in today's code, apart from the known breaks."""

from __future__ import annotations

import base64
import json
import pickle
import re
import subprocess
import sys
from pkgutil import resolve_name

import pytest

from tests.helpers.releases import LAST, RELEASES, ROOT, WITH_SERVICES
from tests.released import lists, log_events, signatures
from tests.released.__main__ import main
from tests.released.known_breaks import BREAKS
from tests.released.survey.pickles import content
from tests.released.survey.python_names import PACKAGES

WITHOUT_KEYS = {
    "trex ring replace",  # these two wait for nodes that copy meanwhile
    "trex ring run",
    "trex shards drain",  # it needs a second group, and moves 128 buckets
    "trex import",  # these two print the columns of a query
    "trex sql",
}
"""The commands with ``--json`` whose keys no tour collects."""


@pytest.mark.parametrize("part", lists.PARTS)
def test_nothing_that_was_released_is_gone(part):
    released = lists.read()[part]
    assert released
    today = lists.survey(part, ROOT, lists.python_names(released))
    broken = lists.broken(released, today)
    wrong = [sentence for line, sentence in broken.items() if line not in BREAKS]
    wrong += lists.problems(today)
    assert not wrong, "\n".join(["", *wrong])
    assert broken.keys() == BREAKS.keys() & released.keys(), "a known break is not broken"


def test_each_known_break_has_a_step_in_the_changelog():
    changelog = " ".join((ROOT / "CHANGELOG.md").read_text().split())
    headings = "What you must do", "Steps from"
    steps = "".join(each for each in changelog.split(" ## ") if each.startswith(headings))
    assert BREAKS.keys() <= {line for part in lists.read().values() for line in part}
    assert [phrase for phrase in BREAKS.values() if phrase not in steps] == []


def test_each_release_is_in_the_list():
    assert LAST in lists.releases()
    assert lists.releases(lists.PICKLES) >= {*RELEASES[1:], WITH_SERVICES, LAST}


def test_the_last_release_has_the_keys_of_each_command():
    """If this fails for a new release, add the new command to a tour. Then restore the files that
    ``python -m tests.released`` has changed, and run it again."""
    lines = {line for part in lists.read().values() for line in part if LAST in part[line]}
    commands = {
        line.removeprefix("flag ").removesuffix(" --json")
        for line in lines
        if line.startswith("flag ") and line.endswith(" --json")
    }
    with_keys = {
        line.removeprefix("json ").partition(" [")[0].partition(" .")[0]
        for line in lines
        if line.startswith("json ")
    }
    assert commands - with_keys == WITHOUT_KEYS


def test_the_survey_has_each_public_package():
    page = (ROOT / "docs" / "keys.md").read_text()
    public = re.findall(r"^\| `([\w.]+)` \| all in `__all__` \|$", page, re.MULTILINE)
    assert set(public) == {each for each in PACKAGES if each.startswith("trex_paxos")}


def test_a_failure_names_the_line_and_its_releases():
    released = {
        "flag trex a --b": ["1111111", "2222222"],
        "json trex a .key": ["1111111"],
        "python m:f(a)": ["2222222"],
        "python m:g(a)": ["2222222"],
    }
    today = {"json trex a .key", "python m:f(b)", "python m:g(a, b=)", "flag trex c --b"}
    assert list(lists.broken(released, today).values()) == [
        "`flag trex a --b` is gone. It was released in 1111111, 2222222",
        "`python m:f(a)` now takes (b). It was released in 2222222",
    ]


@pytest.mark.parametrize(
    ("today", "is_allowed"),
    [
        ("(a, b=, *, c=)", True),
        ("(a=, b=, new=, *, other=, c=)", True),
        ("(a, b=, c=)", True),
        ("(a, b=)", False),
        ("(a, b=, *, renamed=)", False),
        ("(a, new=, b=, *, c=)", False),
        ("(a, *, b=, c=)", False),
        ("(a, b, *, c=)", False),
        ("(a, b=, *, c=, new)", False),
        ("", False),
    ],
)
def test_a_signature_may_only_allow_more(today, is_allowed):
    assert signatures.allows(today, "(a, b=, *, c=)") == is_allowed


def test_a_new_release_leaves_the_earlier_ones_as_they_are(tmp_path):
    path = tmp_path / "list.txt"
    path.touch()
    lists.add("2222222", {"python": {"python m:kept", "python m:gone"}, "data": set()}, path)
    lists.add("1111111", {"python": {"python m:kept"}, "data": {"json trex a .new"}}, path)
    assert lists.read(path) == {
        "python": {"python m:kept": ["2222222", "1111111"], "python m:gone": ["2222222"]},
        "data": {"json trex a .new": ["1111111"]},
    }
    assert path.read_text().count("python m:kept") == 1


def test_a_release_is_never_written_again():
    with pytest.raises(SystemExit, match=f"{LAST} is in the list"):
        main([LAST])


def test_a_release_is_named_by_its_commit():
    with pytest.raises(SystemExit, match="not the first seven digits"):
        main(["HEAD"])


def test_no_log_event_that_was_released_is_gone():
    _, today = log_events.survey()
    assert not log_events.released() - today


def pickled(kind: str, commit: str) -> list[list[str]]:
    """The two values of each line of this ``kind`` in the pickles of a release."""
    lines = lists.read(lists.PICKLES)["pickles"]
    rows = (line.split(maxsplit=2) for line, commits in lines.items() if commit in commits)
    found = [values for first, *values in rows if first == kind]
    assert found
    return found


@pytest.mark.parametrize("commit", sorted(lists.releases(lists.PICKLES)))
def test_each_public_class_is_found_where_a_release_has_pickled_it(commit):
    """If this fails, add the class's earlier place to ``src/trex_paxos/moved.py``."""
    for public, place in pickled("class", commit):
        reference = "c{}\n{}\n.".format(*place.split(":"))  # the pickle of a class
        assert pickle.loads(reference.encode()) is resolve_name(public)


@pytest.mark.parametrize("commit", sorted(lists.releases(lists.PICKLES)))
def test_the_errors_and_values_of_a_release_load_with_their_content(commit):
    """Today's class may have more fields. For an old pickle, they need defaults."""
    for data, released in pickled("sample", commit):
        value = pickle.loads(base64.b64decode(data))
        assert content(value).items() >= json.loads(released).items()
        assert str(value)


def test_today_s_errors_and_values_load_their_own_pickles():
    lines = lists.survey("pickles", ROOT, lists.python_names(lists.read()["python"]))
    assert {line for line in lines if not line.startswith(("class ", "sample "))} == set()


def test_a_pickle_loads_in_a_program_that_has_not_imported_trex(tmp_path):
    program = "import pickle; print(pickle.loads(b'ctrex_paxos.voters.errors\\nFenced\\n.'))"
    printed = subprocess.check_output((sys.executable, "-c", program), cwd=tmp_path, text=True)
    assert printed == "<class 'trex_paxos.core.request_errors.Fenced'>\n"
