"""Builds the error message for credentials that are not allowed to receive the stream.

The message says whose credentials they are, and suggests two remedies.
"""

from __future__ import annotations

from trex_paxos.core.access import why_no_stream
from trex_paxos.runtime.identity.credentials import Credentials


def why_no_listener(credentials: Credentials) -> str:
    """Why ``credentials``, whose role has no stream, cannot run a listener, and what to do."""
    return (
        f"{credentials.folder}: {why_no_stream(credentials.grant)}. With this certificate, you "
        "can instead watch through a running listener: `trex watch --via https://HOST:PORT`, or "
        "`client.watch(prefix, via=...)` in Python"
    )
