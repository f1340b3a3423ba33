"""The process that serves HTTP, as its listener sees it: how it is started, and what it is told.

It follows the cluster itself, and passes only SQL to the listener. So nothing that a web client
does can hold up the listener.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec

from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.runtime.http.binding import HttpOptions, Site, bound
from trex_paxos.runtime.supervisor import Supervisor

MODULE: Final = "trex_paxos.listeners.http.service"
LOG: Final = logging.getLogger("trex.listener")


class HttpSetup(msgspec.Struct, frozen=True):
    """All that the service must know, as one command line argument (JSON): of the listener ``name``
    its cluster, the folder of its credentials, and its SQL socket; and where it serves."""

    cluster: ClusterConfig
    credentials: Path
    name: str
    sql: Path
    site: Site = Site()


@contextmanager
def service(options: HttpOptions, setup: HttpSetup) -> Iterator[Supervisor]:
    """The HTTP service with ``options``, to be run. Raises :class:`ConfigError`."""
    with bound(options, setup.cluster, setup.credentials) as site:
        setup = msgspec.structs.replace(setup, site=site)
        arguments = (MODULE, msgspec.json.encode(setup, enc_hook=str).decode())
        fields = {"name": setup.name, "address": options.http or options.health}
        yield Supervisor(arguments, LOG, "listener.http", fields, fds=site.fds)


def decode_setup(text: str) -> HttpSetup:
    """What :func:`service` gives to the process."""
    return msgspec.json.decode(text, type=HttpSetup, dec_hook=lambda kind, value: kind(value))
