"""Other people's objects as the state of services, unchanged."""

import bidict
import cachetools
import networkx as nx
import numpy as np
import sortedcontainers

from trex_paxos.service import command, current, query


class Everything:
    """One service for all, so that one cluster tests them."""

    state_form = "objects"
    state_packages = ("bidict", "cachetools", "networkx", "numpy", "sortedcontainers")
    # The copy hooks of these libraries leave out what they can make again.
    not_state = (
        "numpy.internals",
        *("BidictBase._inv", "BidictBase._invweak", "_Timer._Timer__time"),
        *("OrderedBidict._node_by_korv", "OrderedBidict._sntl"),
    )

    def __init__(self):
        self.graph = nx.DiGraph()
        self.scores = sortedcontainers.SortedDict()
        self.by_length = sortedcontainers.SortedSet(key=lambda name: (len(name), name))
        self.codes = bidict.bidict()
        self.recent = bidict.OrderedBidict()
        self.now = 0.0
        self.sessions = cachetools.TTLCache(100, ttl=3600, timer=lambda: self.now)
        self.last = cachetools.LRUCache(3)
        self.weights = np.zeros((4, 4))

    @command
    def add(self, name: str, after: str, number: int) -> int:
        self.now = current.time
        self.graph.add_edge(after, name, tags={name, after, "edge"}, weight=np.float32(number))
        self.scores[name] = number
        self.by_length.add(name)
        self.codes[name] = self.recent[name] = number
        self.sessions[name] = self.last[name] = {"roles": {name, after}}
        self.weights[number % 4] += number
        return self.graph.degree(name) + len(self.sessions)

    @query
    def shown(self) -> list[str]:
        """It fills the caches of the graph and of the sorted containers, at one replica."""
        return [
            repr(each)
            for each in (
                [(*edge, sorted(tags)) for *edge, tags in self.graph.edges(data="tags")],
                list(nx.topological_sort(self.graph)),
                self.scores.peekitem(len(self.scores) // 2),
                list(self.by_length),
                list(self.codes.inverse.items()),
                list(self.recent.inverse.items()),
                sorted(self.sessions),
                sorted(self.last),
                self.weights.tolist(),
            )
        ]
