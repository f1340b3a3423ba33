"""A real PostgreSQL server for a test."""

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import psycopg
import pytest

from tests.helpers.waiting import SOON_S, until
from trex_paxos.admin.ports import PortBlock

INITDB = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
needs_postgres = pytest.mark.skipif(
    INITDB is None, reason="PostgreSQL is not in /usr/lib/postgresql"
)


def answers(url):
    with suppress(psycopg.OperationalError), psycopg.connect(url):
        return True
    return False


@contextmanager
def postgres():
    """Run an empty server, and give its URL."""
    # PostgreSQL refuses to run as root, and `nobody` cannot enter pytest's folders.
    user = "nobody" if os.getuid() == 0 else None
    with tempfile.TemporaryDirectory(prefix="trex-test-") as folder, closing(PortBlock()) as block:
        if user:
            shutil.chown(folder, user)
        port = str(block.ports[0])
        initdb = [INITDB, "--no-sync", "--auth=trust", "--username=test", folder]
        subprocess.run(initdb, check=True, user=user, cwd=folder, timeout=SOON_S)
        postgres = [INITDB.with_name("postgres"), "-D", folder, "-F", "-k", ""]
        postgres += ["-h", "127.0.0.1", "-p", port]
        with subprocess.Popen(postgres, user=user, cwd=folder) as server:
            try:
                url = f"postgresql://test@127.0.0.1:{port}/postgres"
                until(lambda: answers(url))
                yield url
            finally:
                server.send_signal(signal.SIGQUIT)
