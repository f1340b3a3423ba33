"""The benchmarks look at processes whose threads come and go."""

import os
import subprocess
from pathlib import Path

from benchmarks.processes import place, tree


def test_a_thread_that_has_ended_since_the_listing_is_skipped(monkeypatch):
    iterdir, no_thread = Path.iterdir, str(2**22 + 1)  # above Linux's highest id
    monkeypatch.setattr(Path, "iterdir", lambda folder: [folder / no_thread, *iterdir(folder)])
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        assert child.pid in tree(os.getpid())
        processor = min(os.sched_getaffinity(0))
        place(child.pid, [processor])
        assert os.sched_getaffinity(child.pid) == {processor}
