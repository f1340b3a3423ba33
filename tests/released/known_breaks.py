"""Lines of the list that today's code is known to break, each with its reason.

An entry is a line without its signature. Do not add one to make a test pass: put back what is gone.

Three breaks have no line:

- Up to 0.9.0, the message of most log records was the event's name alone. It now has the fields
  too, since other programs' handlers show nothing else. The name is in ``record.trex_event``.
- Since 0.11.0, a closed blocking object raises ``Unavailable``, so a loop that retries on
  ``except Unavailable`` no longer ends at a close. A loop on ``error.retry_safe`` does.
- Since 0.11.0, a handler for ``NoQuorum`` also catches a hand-over with an unknown outcome, because
  programs for 0.9.0 expect that. To tell them apart, catch ``OutcomeUnknown`` first.
"""

SHARED_VARIABLES = {
    "variable TREX_ADDRESS trex members update --address",
    "variable TREX_ATTRIBUTE trex members update --attribute",
    "variable TREX_KEEP trex lease grant --keep",
    "variable TREX_LEASE trex members update --lease",
    "variable TREX_PREFIX trex watch --prefix",
    "variable TREX_SLOT trex config cas --slot",
    "variable TREX_STATE trex members update --state",
    "variable TREX_TOKEN trex members update --token",
    "variable TREX_WEIGHT trex members update --weight",
    "variable TREX_ZONE trex members update --zone",
}
"""Only the first release read these. A variable that was set for one command changed what another
did, so each name now has its command in it, as in ``TREX_MEMBERS_UPDATE_ZONE``."""

CONSTRUCTORS = {
    "python listeners:BlockingReplica",
    "python listeners:Listener",
    "python trex_paxos.listeners:BlockingReplica",
    "python trex_paxos.node:BlockingNode",
    "python trex_paxos.node:Node",
    "python trex_paxos.voters:Voter",
    "python voters.client:BlockingClient",
    "python voters:BlockingClient",
    "python voters:Voter",
}
"""A program gets these objects from a function such as ``open_voter``. Their constructors take
internal parts. Their members are still compared."""

RENAMED_PARAMETERS = {"python voters.client:OutcomeUnknown", "python voters:OutcomeUnknown"}
"""In the first release, its first parameter was ``message``. A call by position still works."""

INTERNAL_METHODS = {"python voters:Voter.count"}
"""Only the first release had it, to raise the voter's own counters. No document named it."""

GONE = SHARED_VARIABLES | INTERNAL_METHODS
CHANGED = CONSTRUCTORS | RENAMED_PARAMETERS
