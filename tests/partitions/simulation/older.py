"""The workers of an older release, loaded under other names beside those of today."""

from __future__ import annotations

import importlib
import sys
from contextlib import contextmanager
from contextvars import ContextVar
from unittest.mock import patch

PACKAGES = {
    "older_rules": ("trex_core/metadata/partitions", "trex_paxos.core.metadata.partitions"),
    "older_workers": ("voters/client/partitions", "trex_paxos.voters.client.partitions"),
}
MOVED = {
    "voters.client.plan_steps import now_ms": "voters.driver.connection_state import now_ms",
    "voters.client.registration import EXPIRY_S": "voters.client.leases import EXPIRY_S",
    "call_aside": "call_in_thread",
    "voters.driver.errors": "core.request_errors",
}
"""What the older workers import from today's client under another name."""


@contextmanager
def older_packages(checkout, folder, packages):
    """A block in which ``packages`` of ``checkout`` can be imported under their new names."""
    for package, (source, _) in packages.items():
        for file in (checkout / source).rglob("*.py"):
            text = file.read_text()
            for new, (_, old) in packages.items():
                text = text.replace(old, new)
            for old, new in MOVED.items():
                text = text.replace(old, new)
            copy = folder / package / file.relative_to(checkout / source)
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_text(text)
    try:
        with patch.object(sys, "path", [str(folder), *sys.path]):
            yield
    finally:  # the next block may load another release
        for name in [name for name in sys.modules if name.partition(".")[0] in packages]:
            del sys.modules[name]


@contextmanager
def older_partitions(checkout, folder):
    """The class ``Partitions`` of ``checkout``. It uses today's client."""
    with older_packages(checkout, folder, PACKAGES):
        threads = importlib.import_module("older_workers.pool_threads")
        threads.are_probed = ContextVar("no threads", default=False)
        yield importlib.import_module("older_workers.groups").Partitions
