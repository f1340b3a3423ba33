"""Operating-system support shared by voters, listeners and tools: files, logs, networking and
process control. All of it needs POSIX, so on Windows this import fails, with the reason."""

import os

if not hasattr(os, "fork"):
    raise ImportError(
        "This part of TRex needs Linux or macOS. On Windows, use WSL 2: without it you can only "
        "import and unit-test a service's class"
    )
