"""The three texts that a program carries or stores: stamps, versions and labels."""

from __future__ import annotations

import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.core.node.processes import CLUSTER, StampLog
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.core.stream import roster
from trex_paxos.node.core import labels, stamps
from trex_paxos.node.core.labels import Label, UnknownDataError
from trex_paxos.node.core.stamps import Complaint, StampedAnswer, StampedRequest, StampError
from trex_paxos.node.core.versions import is_version, version_after

REQUEST = StampedRequest("write", "a", 3, 9, "id", 7, "version")
TEXT = stamps.request_text(REQUEST, CLUSTER)
ID = "0" * 16

slots = st.integers(0, 20) | st.integers(0, (1 << 64) - 1)
write_ids = st.binary(min_size=8, max_size=8).map(bytes.hex)


# --- stamps


def test_a_stamp_counts_only_in_its_cluster_and_an_answer_only_for_its_request():
    answer = stamps.answer_text(StampedAnswer(11, True), TEXT)
    assert stamps.request_in(TEXT, CLUSTER) == REQUEST
    assert stamps.answer_in(answer, TEXT) == StampedAnswer(11, True)
    with pytest.raises(StampError, match="another cluster"):
        stamps.request_in(TEXT, b"other")
    with pytest.raises(StampError, match="another request"):
        stamps.answer_in(answer, TEXT + "00")
    with pytest.raises(StampError):
        stamps.answer_in(TEXT, TEXT)  # a server that only echoes the header


def test_a_damaged_stamp_is_refused():
    changed = [f"{TEXT[:at]}{int(TEXT[at], 16) ^ 1:x}{TEXT[at + 1 :]}" for at in range(len(TEXT))]
    cut = [TEXT[:at] for at in range(len(TEXT))]
    bodies = (b"", b"\xc1", b"\x91" * 2000, b"\x95\xa4read\xa1\xff\x01\x01\xa0")
    forged = [(body + zlib.crc32(CLUSTER + body).to_bytes(4)).hex() for body in bodies]
    for text in (*changed, *cut, *forged, "é", "\udc80", TEXT * 1000):
        with pytest.raises(StampError):
            stamps.request_in(text, CLUSTER)


def test_the_longest_stamp_is_within_the_limit():
    name, most = "n" * c.NAME_BYTES_MAX, (1 << 64) - 1
    why = faults.shortened("\U0001f4a5" * 1000)
    complaint = Complaint(name, most, "g" * roster.NAME_BYTES_MAX, why)
    version = version_after((), most, ID)
    request = StampedRequest("version", name, most, most, ID + "9" * 9, most, version, complaint)
    assert stamps.request_in(stamps.request_text(request, CLUSTER), CLUSTER) == request


# --- versions


@given(st.lists(st.tuples(slots, write_ids, st.integers(0, 255)), max_size=8))
def test_a_version_is_newer_than_all_that_its_owners_have(writes):
    """Whatever the stamps are: they begin again if the voters are set up again."""
    given_so_far = [""]
    for stamp, write_id, seen in writes:
        stored = [each for at, each in enumerate(given_so_far) if seen >> at & 1]
        version = version_after(stored, stamp, write_id)
        assert is_version(version) and version > max(stored, default="")
        given_so_far.append(version)


@given(slots, slots, write_ids, write_ids, st.integers(0, 3))
def test_a_newer_view_beats_a_write_that_it_has_not_seen(one, other, old_id, new_id, count):
    old = version_after((), min(one, other), old_id)
    for _ in range(count):
        old = version_after([old], min(one, other), old_id)
    assert one == other or version_after((), max(one, other), new_id) > old


def test_versions_keep_their_form():
    """Programs store them, and compare them with those of other releases."""
    first = version_after((), 26, ID)
    assert first == f"v0000-000000000000001a-000000000000-{ID}"
    assert version_after([first], 26, ID) == f"v0000-000000000000001a-000000000001-{ID}"
    assert version_after([first], 27, ID) == f"v0000-000000000000001b-000000000000-{ID}"
    assert version_after([first], 2, ID) == f"v0001-0000000000000002-000000000000-{ID}"
    assert not any(map(is_version, ("", "7", first + "\n", first.upper(), first[:-1])))


# --- labels


@given(st.text(min_size=1), slots.filter(lambda slot: slot < 10**19))
def test_a_label_is_one_line_of_ascii_whatever_the_name(name, slot):
    label = Label("ab", "ring", name, "salt-3", slot)
    assert labels.label_in(label.text) == label
    assert label.text.isascii() and label.text.split() == [label.text]


def test_labels_keep_their_form():
    text = "trex:cluster=ab:ring=:node=s/a%3A1:disk=d-3:slot=7"
    assert labels.label_in(text) == Label("ab", "", "s/a:1", "d-3", 7)
    for damaged in ("", text[1:], text[:-1], text + "x", text + "9" * 5000, text + "\n"):
        assert labels.label_in(damaged) is None


def disk_of(log, name, text):
    return labels.labelled_disk(log.view, CLUSTER, name, text)


def test_the_disk_that_the_log_knows_is_taken_whatever_else_its_label_says():
    log = StampLog()
    for text in (log.label("a"), log.label("a", cluster="ff"), "disk-a"):
        assert disk_of(log, "a", text) == "disk-a"
    assert disk_of(log, "a", log.label("a", disk="earlier")) == "earlier"
    log.start("d")
    log.expire("d")
    assert disk_of(log, "d", log.label("d")) == "disk-d", "its join was cut short"


@pytest.mark.parametrize(
    ("name", "fields", "why"),
    [
        ("a", {"cluster": "ff"}, "in the cluster ff, and this is the cluster 636c"),
        ("a", {"ring": "other"}, "in the ring 'other'"),
        ("a", {"node": "b"}, "the data of the node 'b'"),
        ("a", {"node": "gone"}, "'gone', which was removed"),
        ("a", {"slot": 1}, "'a', which was removed"),
        ("d", {}, "'d', which was removed"),
        ("d", {"disk": "disk-b"}, "`trex ring replace b d`"),
        ("d", {"disk": "disk-c"}, "'c', which is live.*give d a disk of its own$"),
    ],
)
def test_any_other_disk_is_refused(name, fields, why):
    log = StampLog()
    log.expire("b")
    with pytest.raises(UnknownDataError, match=why):
        disk_of(log, name, log.label(name, **{"disk": "unknown", **fields}))
    with pytest.raises(UnknownDataError, match="neither from TRex"):
        disk_of(log, name, "unknown")


def test_a_node_with_too_many_tokens_is_not_renamed(monkeypatch):
    log = StampLog()
    log.expire("b")
    log.ask("replace", "b", successor="d")
    assert disk_of(log, "d", log.label("b")) == "disk-b"
    monkeypatch.setattr(labels, "RENAMED_TOKENS_MAX", 0)
    with pytest.raises(UnknownDataError, match="cannot be renamed"):
        disk_of(log, "d", log.label("b"))


def test_only_a_new_node_may_take_over_the_disk_of_one_that_is_down():
    log = StampLog("abcd")
    label = log.label("a")

    def is_taken(name):
        try:
            return disk_of(log, name, label) == "disk-a"
        except UnknownDataError:
            return False

    log.ask("replace", "a", successor="e")
    assert not is_taken("e")
    log.expire("a")
    assert [name for name in "bef" if is_taken(name)] == ["e"]
    log.start("e", disk="disk-a")
    assert is_taken("e")
    log.ask("replace", "a", successor="b")
    assert not is_taken("b")
    assert log.next().txn.then[-1].key == "ring-plans/a", "e does not join by itself"
