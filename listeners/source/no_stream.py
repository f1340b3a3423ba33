"""The error message for credentials without the stream key: whose credentials they are, and the two
remedies.
"""

from __future__ import annotations

from trex_paxos.core.access import why_no_stream
from trex_paxos.runtime.credentials import Credentials


def why_no_listener(credentials: Credentials) -> str:
    """Why ``credentials``, which have no stream key, cannot run a listener, and what to do."""
    folder = credentials.folder
    if why := why_no_stream(credentials.grant):
        return (
            f"{folder}: {why}. With the certificate as it is, you can follow a listener that runs: "
            "`trex watch --via https://HOST:PORT`, or `client.watch(prefix, via=...)` in Python"
        )
    return f"{folder}: keys.toml holds no stream key. `trex cert renew` writes it again"
