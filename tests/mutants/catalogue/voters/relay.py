# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the rights of clients that a follower relays."""

from tests.mutants.tree import one

RELAY = "voters/net/relay.py"
RIGHTS = "doors/test_relayed_rights.py::test_"
SAME = RIGHTS + "each_certificate_gets_the_same_answers_directly_and_through_a_relay"
ANOTHER = RIGHTS + "a_client_notices_if_another_voter_answers_in_place_of_the_leader"
ONLY = RIGHTS + "a_relay_leads_only_to_the_leader_and_never_into_another"

_EDITS = (
    ("followers-rights", "the leader judges the client's certificate, not the follower's", "src/trex_paxos/runtime/net/inner_tls.py", 'if name == "ssl_object" else', 'if name == "ssl_object" and not self._session.server_side else', SAME),
    ("rule-outlived", "a relayed connection ends with its rule", "voters/net/clients.py", "        self.gate.watch(connection.holder, connection.end_with_rights)", "        connection.relayed_by or self.gate.watch(connection.holder, connection.end_with_rights)", RIGHTS + "the_leader_ends_a_relayed_connection_with_its_rights[rule-removed]"),
    ("any-voter-answers", "a client checks who answers through a relay", "src/trex_paxos/client/driver/relayed.py", "if why := _why_not_of(link, leader, credentials):", 'if why := "":', ANOTHER),
    ("any-voter-gives-keys", "so does a listener", "src/trex_paxos/runtime/net/catchup_client.py", "if refusal := check(holder):", 'if refusal := "":', ANOTHER),
    ("to-any-voter", "a relay leads only to the leader", RELAY, "if address is None or request.voter != self._leader():", "if address is None:", ONLY),
    ("in-a-relay", "a relayed connection gets no further relay", RELAY, "if client.relayed_by or client.relayed_to or", "if client.relayed_to or", ONLY),
    ("without-a-seat", "only a voter with a seat carries clients", "voters/net/peers.py", '            raise FrameError("sender")\n        self.take_relay', "            pass\n        self.take_relay", RIGHTS + "a_voter_without_a_seat_carries_no_client"),
)  # fmt: skip

MUTANTS = tuple(one(f"relay-{name}", *rest) for name, *rest in _EDITS)
