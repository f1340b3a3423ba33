"""A server for clients that has no voter behind it."""

from trex_paxos.core.metadata.commands import what_changes
from trex_paxos.voters.net.clients import ClientServer, VoterHooks
from trex_paxos.voters.net.machine_check import MachineCheck


def client_server(identity, entry, credentials, count=lambda _: None, on_input=lambda: None):
    hooks = VoterHooks(
        on_input=on_input,
        on_alone=on_input,
        on_gone=lambda _: None,
        voters=tuple,
        leads=lambda: False,
        read_rules=lambda: None,
        divert=None,
    )
    return ClientServer(identity, entry, credentials, what_changes, count, MachineCheck(), hooks)
