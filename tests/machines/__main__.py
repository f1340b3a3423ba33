"""``python -m tests.machines``: empty machines for trying docs/install.md by hand. Needs root."""

from __future__ import annotations

import os
import signal
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from tests.machines.debian import OWN, SERVERS, open_machines, why_not

if reason := why_not():
    sys.exit(reason)
signal.signal(signal.SIGTERM, signal.default_int_handler)
with (
    suppress(KeyboardInterrupt),
    tempfile.TemporaryDirectory(prefix="trex-machines-") as place,
    open_machines(Path(place)) as machines,
):
    print(f"A shell on your own machine: {machines.ssh} {OWN} [COMMAND]")
    print(f"There, $URL is set, and `ssh root@NAME` reaches {', '.join(SERVERS)}.")
    print(f"Ctrl-C or `kill {os.getpid()}` removes all machines.", flush=True)
    signal.pause()
