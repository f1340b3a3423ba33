"""Which error a request gets that was never proposed, and which cancellations leave doubt."""

from __future__ import annotations

import pytest

from trex_paxos.client.driver.connection_state import StateRecord
from trex_paxos.client.driver.contact import Contact
from trex_paxos.core.request_errors import NoQuorum, Unavailable
from trex_paxos.core.wire.messages import HandOverRequest, Query

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize(
    ("seen", "kind", "text"),
    [
        ({}, Unavailable, "not connected yet"),
        ({"answered_at": 9.0}, Unavailable, "no voter could be reached"),
        ({"answered_at": 10.0, "trouble": "no voter leads"}, NoQuorum, "no voter leads"),
        ({"has_leader": True}, NoQuorum, "definitely was not proposed"),
        ({"has_leader": True, "closed": True}, Unavailable, "was closed"),
    ],
)
async def test_no_quorum_needs_a_voter_that_answered_during_the_wait(seen, kind, text):
    error = Contact(StateRecord(1.0), **seen).not_done(since=10.0)
    assert type(error) is kind and text in str(error)


async def test_only_a_cancelled_change_makes_it_uncertain_and_that_stays():
    contact = Contact(StateRecord(1.0))
    contact.cancelled(Query(1, b"", True))
    assert not contact.uncertain
    contact.cancelled(HandOverRequest(1, 0))
    contact.cancelled(Query(1, b"", True))
    assert contact.uncertain
