"""How a process answers requests, with and without stamps."""

from __future__ import annotations

import pytest

from tests.core.node.processes import CLUSTER, StampLog
from trex_paxos.core.metadata.rings.ring import key_token
from trex_paxos.node.core.process import DATA_GONE, RefusalError
from trex_paxos.node.core.stamps import Complaint, StampedRequest, answer_in, request_text


def request_to(me, key="k", **fields):
    usual = {"kind": "read", "to": me.name, "lease": me.lease, "stamp": 0, "id": "id"}
    return request_text(StampedRequest(**(usual | fields), token=key_token(key)), CLUSTER)


def answer(log, me, sure_lease=None, **fields):
    text = request_to(me, **fields)
    begun = me.begin(log.view, text, me.lease if sure_lease is None else sure_lease)
    return answer_in(me.end(log.view, begun, me.label), text)


def test_an_answer_has_the_newest_stamp_that_is_known_at_its_end():
    log = StampLog()
    me = log.me("a")
    assert answer(log, me).stamp == log.state.slot
    text = request_to(me, kind="write")
    begun = me.begin(log.view, text, 0)
    me.begin(log.view, request_to(me, kind="copy", stamp=99), 0)
    assert answer_in(me.end(log.view, begun, me.label), text).stamp == 99
    assert answer(log, me, stamp=50).stamp == 99


def test_a_read_is_sure_only_at_a_current_owner_that_the_others_wait_for():
    log = StampLog("abcd")
    own, other = log.key_of("abc"), log.key_of("bcd")
    assert answer(log, log.me("a"), key=own).is_sure
    assert not answer(log, log.me("a"), key=own, kind="write").is_sure
    assert not answer(log, log.me("a"), key=other).is_sure
    assert not answer(log, log.me("a"), key=own, sure_lease=0).is_sure
    for doubt in ("confirms_reads", "is_stepping_down"):
        assert not answer(log, log.me("a", **{doubt: True}), key=own).is_sure
    log.on_probation("b")
    assert not answer(log, log.me("b"), key=own).is_sure
    log.begin("leave", "a")
    assert not answer(log, log.me("a"), key=own).is_sure
    gone = log.me("c")
    log.expire("c")
    log.start("c")
    assert not answer(log, gone, key=own).is_sure and not answer(log, log.me("c"), key=own).is_sure


def test_a_read_during_which_a_deletion_has_begun_is_not_sure():
    log = StampLog()
    me = log.me("a")
    begun = me.begin(log.view, request_to(me), me.lease)
    plain = me.begin_reading(log.view, 7, me.lease)
    me.end_reading(plain, me.label)
    me.deletions += 1
    assert not answer_in(me.end(log.view, begun, me.label), begun.text).is_sure
    with pytest.raises(RefusalError, match="has begun to delete"):
        me.end_reading(plain, me.label)


def test_a_request_for_another_process_is_refused_and_teaches_nothing():
    log = StampLog()
    me, complaint = log.me("a"), Complaint("b", 1, "x", "slow")
    for wrong, why in [({"to": "b"}, "is for 'b'"), ({"lease": 1}, "no longer on the lease")]:
        with pytest.raises(RefusalError, match=why):
            answer(log, me, stamp=99, complaint=complaint, **wrong)
    with pytest.raises(RefusalError, match="no stamp"):
        me.begin(log.view, "", me.lease)
    assert not me.heard and not me.complaints
    answer(log, me, complaint=complaint)
    assert me.complaints == {"b": complaint}
    me.label = ""
    with pytest.raises(RefusalError, match="it is starting"):
        answer(log, me)


@pytest.mark.parametrize(("label", "why"), [("", DATA_GONE), ("other", "another label")])
def test_a_label_that_has_changed_ends_all_answers(label, why):
    log = StampLog()
    me = log.me("a")
    begun, plain = (
        me.begin(log.view, request_to(me), me.lease),
        me.begin_reading(log.view, 7, me.lease),
    )
    me.show_label(label, me.lease - 1)
    assert not me.fault, "that was found in an earlier life"
    with pytest.raises(RefusalError, match=why):
        me.end(log.view, begun, label)
    with pytest.raises(RefusalError, match="has gone down during this read"):
        me.end_reading(plain, me.label)
    me.give_up("later")
    with pytest.raises(RefusalError, match=why):
        me.begin_reading(log.view, 7, me.lease)


def test_a_node_that_leaves_asks_the_voters_for_a_read_without_a_stamp():
    log = StampLog("abcd")
    me, token = log.me("a"), key_token(log.key_of("abc"))
    assert not me.begin_reading(log.view, token, me.lease).asks_voters
    log.begin("leave", "a")
    assert me.begin_reading(log.view, token, me.lease).asks_voters
