"""Operating-system support shared by voters, listeners and tools: files, logs, networking and
process control.

Start with ``process``, which starts and ends a TRex process. ``aio`` has event loops, threads and
forks, ``net`` has sockets, and ``http`` serves HTTP. The whole package needs POSIX, so on Windows
this import fails, with the reason.
"""

import os

if not hasattr(os, "fork"):
    raise ImportError(
        "This part of TRex needs Linux or macOS. On Windows, use WSL 2: without it you can only "
        "import and unit-test a service's class"
    )
