"""Cases for the fuzzer: the texts that a node gets from programs, disks and other writers."""

from __future__ import annotations

import zlib

from msgspec.structs import replace

from tests.core.node.processes import CLUSTER, StampLog
from tests.fuzz.mutate import message, spoilt
from trex_paxos.core.metadata.commands import ConfigEntry
from trex_paxos.core.metadata.nodes import faults, notes
from trex_paxos.node.core import labels, stamps, versions
from trex_paxos.node.core.reporting import step_for

_LOG = StampLog()
_VIEW = _LOG.view
_REQUEST = stamps.StampedRequest(
    "read", "a", _LOG.row("a").lease, 9, "id", 7, "", stamps.Complaint("b", 6, "x", "slow")
)
_TEXT = stamps.request_text(_REQUEST, CLUSTER)
LABEL = _LOG.label("a")
REPORT = '{"by":"x","why":"slow","lease":3,"times":2,"time_ms":5,"is_held":false}'
VERSION = versions.version_after((), 9, "0" * 16)


def _case(kind, text, context, chance):
    """Mostly with a right checksum: anybody who knows the cluster's id can compute that."""
    draw = chance.random()
    if draw < 0.2:
        return spoilt(text.encode(), chance, ()).decode(errors="surrogateescape")
    body = message(kind, chance) if draw < 0.5 else spoilt(bytes.fromhex(text[:-8]), chance, ())
    return (body + zlib.crc32(context + body).to_bytes(4)).hex()


def request_case(chance):
    return _case(stamps.StampedRequest, _TEXT, CLUSTER, chance)


def take_request(text):
    me = _LOG.me("a")
    me.end(_VIEW, me.begin(_VIEW, text, me.lease), me.label)
    for complaint in me.complaints.values():
        step_for(_VIEW, complaint, 1, 1)


def answer_case(chance):
    text = stamps.answer_text(stamps.StampedAnswer(9), _TEXT)
    return _case(stamps.StampedAnswer, text, _TEXT.encode(), chance)


def take_answer(text):
    return stamps.answer_in(text, _TEXT)


def take_label(text):
    return labels.labelled_disk(_VIEW, CLUSTER, "a", text)


def take_report(text):
    key = faults.fault_key("a")
    entry = ConfigEntry(key, text.encode(errors="replace").decode(), 5)
    view, row = replace(_VIEW, config={**_VIEW.config, key: entry}), _LOG.row("a")
    fault = faults.fault_of(view, "a")
    faults.in_words("a", fault).encode()
    faults.pause_ms(view, "a", fault)
    faults.giving_up(view, row, faults.report_on(view, row, "a", "again", 1))


WAIT_NOTE = '{"why":"Copying from b","members":["b"]}'


def take_wait_note(text):
    key = notes.wait_key("a")
    entry = ConfigEntry(key, text.encode(errors="replace").decode(), _VIEW.slot)
    return notes.wait_of(replace(_VIEW, config={key: entry}), _LOG.row("a"))


def take_version(text):
    assert versions.is_version(versions.version_after([text], 9, "0" * 16))
