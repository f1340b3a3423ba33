"""The fixtures of the tests of writes over HTTP."""

from tests.listeners.writes.conftest import client, cluster, web

__all__ = ["client", "cluster", "web"]
