"""Finding the line at which a script is, while the script waits for another thread."""

import subprocess
import sys

SCRIPT = """\
from concurrent.futures import ThreadPoolExecutor
from trex_paxos.service.testing.class_source import source_of

class Shop:
    pass

def wait(depth):
    return wait(depth - 1) if depth else ThreadPoolExecutor().submit(source_of, Shop).result()

source = wait(100)
print(source.line)
"""


def test_the_line_is_found_in_the_stack_of_another_thread(tmp_path):
    script = tmp_path / "script.py"
    script.write_text(SCRIPT)
    printed = subprocess.check_output([sys.executable, script], text=True, timeout=60)
    line = SCRIPT.splitlines().index("source = wait(100)") + 1
    assert printed == f"{line}\n"
