"""Finding the line at which a script is, while the script waits for another thread."""

import subprocess
import sys

SCRIPT = """\
import gc, sys
from concurrent.futures import ThreadPoolExecutor
from trex_paxos.service.testing.class_source import source_of

class Shop:
    pass

def note(phase, _):
    collected_in.add(sys._getframe(1).f_code.co_name)

def wait(depth):
    return wait(depth - 1) if depth else ThreadPoolExecutor().submit(source_of, Shop).result()

collected_in = set()
gc.callbacks.append(note)
gc.set_threshold(1)
source = wait(100)
gc.callbacks.remove(note)
print(source.line, "walk_stack" in collected_in, gc.isenabled())
"""


def test_the_stack_of_another_thread_is_read_without_a_garbage_collection(tmp_path):
    """A collection in the midst of that can crash Python 3.11."""
    script = tmp_path / "script.py"
    script.write_text(SCRIPT)
    printed = subprocess.check_output([sys.executable, script], text=True, timeout=60)
    line = SCRIPT.splitlines().index("source = wait(100)") + 1
    assert printed == f"{line} False True\n"
