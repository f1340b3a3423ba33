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
    "voters.driver.errors": "core.request_errors",
}
"""What the older workers import from today's client under another name."""


@contextmanager
def older_partitions(checkout, folder):
    """The class ``Partitions`` of ``checkout``. It uses today's client."""
    for package, (source, _) in PACKAGES.items():
        (folder / package).mkdir(parents=True)
        for file in (checkout / source).glob("*.py"):
            text = file.read_text()
            for new, (_, old) in PACKAGES.items():
                text = text.replace(old, new)
            for old, new in MOVED.items():
                text = text.replace(old, new)
            (folder / package / file.name).write_text(text)
    try:
        with patch.object(sys, "path", [str(folder), *sys.path]):
            threads = importlib.import_module("older_workers.pool_threads")
            threads.are_probed = ContextVar("no threads", default=False)
            yield importlib.import_module("older_workers.groups").Partitions
    finally:  # the next block may load another release
        for name in [name for name in sys.modules if name.partition(".")[0] in PACKAGES]:
            del sys.modules[name]
