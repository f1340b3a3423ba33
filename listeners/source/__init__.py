"""The sources of a listener's slots: multicast, unicast and catch-up. Start with ``network``."""

from trex_paxos.listeners.source.network import Network

__all__ = ["Network"]
