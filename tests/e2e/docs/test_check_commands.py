"""The manual's check for memcached, against a real one."""

from __future__ import annotations

import getpass
import os
import shutil
import signal
import subprocess
from contextlib import closing

import pytest

from tests.helpers.readme import README, blocks
from tests.helpers.waiting import SOON_S, until
from trex_paxos.admin.ports import PortBlock

pytestmark = pytest.mark.e2e
COMMANDS = blocks("sh", README.parent / "docs" / "ring.md")[0].splitlines()


def passes(command, timeout_s):
    return subprocess.call(["timeout", str(timeout_s), "sh", "-c", command]) == 0


@pytest.mark.skipif(not shutil.which("memcached"), reason="memcached is not on the PATH")
def test_the_check_passes_only_while_memcached_answers():
    with closing(PortBlock()) as block:
        port = str(block.ports[0])
        (check,) = (line.replace("11211", port) for line in COMMANDS if "11211" in line)
        assert not passes(check, SOON_S)
        command = ["memcached", "-u", getpass.getuser(), "-l", "127.0.0.1", "-p", port]
        with subprocess.Popen(command) as server:
            try:
                until(lambda: passes(check, SOON_S))
                server.send_signal(signal.SIGSTOP)
                os.waitpid(server.pid, os.WUNTRACED)
                assert not passes(check, 0.3)
            finally:
                server.kill()
