"""The guide's advice for an engine in gunicorn, uWSGI and uvicorn, run as it is printed."""

import os
import platform
import resource
import shlex
import shutil
import signal
import subprocess
import sys
import threading
from contextlib import closing, suppress
from pathlib import Path
from uuid import uuid4

import httpx
import pytest

from tests.core.engine.group import replayed
from tests.engine.test_guide import EXAMPLES, snippet
from tests.helpers.readme import blocks
from tests.helpers.waiting import SOON_S, until
from trex_paxos.admin.ports import PortBlock
from trex_paxos.core.engine.records import read_records
from trex_paxos.core.snapshot import decode_snapshot
from trex_paxos.engine import FileStorage, file_format, format_storage

pytestmark = pytest.mark.e2e

PAGE = EXAMPLES / "web-servers.md"
COMMANDS = {line.split()[0]: line for line in blocks("sh", PAGE)[-1].splitlines()}
UWSGI = shutil.which("uwsgi")
FILES = {"disk.py": "def open_storage", "wsgi.py": "start_response", "asgi.py": "FastAPI"}
MINE = """
ADDRESSES, KEY, ME = {{1: "127.0.0.1:{port}"}}, "ab" * 32, 1
print(f"<worker {{os.getpid()}}>", file=sys.stderr, flush=True)
"""


class Server:
    """A web server whose voter is a cluster of its own."""

    def __init__(self, folder, ports):
        self.folder, self.port = folder, ports[0]
        self.process, self.reader, self.lines = None, None, []
        for name, word in FILES.items():
            (code,) = (each for each in blocks("python", PAGE) if word in each)
            (folder / name).write_text(code)
        machine = snippet("class Counter").partition("signal.signal")[0]
        (folder / "mine.py").write_text(machine + MINE.format(port=ports[1]))
        with FileStorage(folder / "voter-1") as storage:
            format_storage(storage, uuid4(), voter=1, voters=[1])

    def start(self, name):
        environment = os.environ | {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTHONPATH": ":".join(path for path in sys.path if not is_standard(path)),
            "HOME": str(self.folder),  # this and the next are for gunicorn's socket
            "XDG_RUNTIME_DIR": str(self.folder),
        }
        _, *arguments = shlex.split(COMMANDS[name].replace("8000", str(self.port)))
        self.process = subprocess.Popen(
            [UWSGI if name == "uwsgi" else name, *arguments],
            cwd=self.folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,  # a file would share the fate of the storage
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        self.reader = threading.Thread(target=self._read, args=(self.process.stdout,))
        self.reader.start()

    def _read(self, output):
        with output:
            for line in output:
                self.lines.append(line)

    def log(self):
        return "".join(self.lines)

    def worker(self):
        """The id of the newest process that has loaded the application."""
        until(lambda: "<worker " in self.log(), explain=self.log)
        return int(self.log().rpartition("<worker ")[2].partition(">")[0])

    def post(self):
        with suppress(httpx.TransportError):
            url = f"http://127.0.0.1:{self.port}/"
            answer = httpx.post(url, timeout=SOON_S, trust_env=False, verify=False)
            return answer.is_success and int(answer.text)
        return None

    def count(self):
        return until(self.post, every_s=0.2, explain=self.log)

    def fail_the_disk(self):
        """Returns the answer to the request that makes the worker write."""
        resource.prlimit(self.worker(), resource.RLIMIT_FSIZE, (0, 0))
        answer = self.post()
        until(lambda: "engine.voter.failed" in self.log(), explain=self.log)
        return answer

    def wait(self):
        code = self.process.wait(SOON_S)
        self.reader.join(SOON_S)
        return code

    def stop(self):
        self.process.terminate()
        code = self.wait()
        with FileStorage(self.folder / "voter-1") as storage:
            assert not replayed(storage.load()), f"the voter was not closed: {self.log()}"
        return code

    def close(self):
        if self.process:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.wait()


def is_standard(path):
    """The Python in uWSGI needs our packages, but has its own standard library."""
    return path.startswith(f"{sys.base_prefix}/lib") and "-packages" not in path


@pytest.fixture
def server(tmp_path):
    if not hasattr(resource, "prlimit"):
        pytest.skip("only Linux can limit the files of another process")
    with closing(PortBlock()) as block, closing(Server(tmp_path, block.ports)) as server:
        yield server


def replaces_a_failed_worker_and_stops(server):
    records = file_format.read((server.folder / "voter-1").read_bytes()).records
    assert decode_snapshot(b"".join(read_records(records).snapshot)).machine == b"1", "the reload"
    # A delayed write may end the worker first. Its successor then answers, and that must count.
    answer = server.fail_the_disk()
    assert not answer or answer == 3
    assert server.count() == (4 if answer else 3)
    assert server.stop() == 0
    assert server.log().count("engine.voter.failed") == 1
    assert "File too large" in server.log()


def test_gunicorn_reloads_while_the_old_worker_has_the_storage_and_replaces_a_failed_one(server):
    server.start("gunicorn")
    assert server.count() == 1
    old = server.worker()
    os.kill(old, signal.SIGSTOP)
    server.process.send_signal(signal.SIGHUP)
    until(lambda: "Waiting until another process" in server.log(), explain=server.log)
    os.kill(old, signal.SIGCONT)
    until(lambda: not Path(f"/proc/{old}").exists(), explain=server.log)
    assert server.count() == 2
    replaces_a_failed_worker_and_stops(server)


@pytest.mark.skipif(not UWSGI, reason="no uwsgi: pip install uwsgi")
def test_uwsgi_reloads_and_replaces_a_failed_worker(server):
    its = subprocess.run((UWSGI, "--python-version"), capture_output=True, text=True).stdout
    if tuple(its.split(".")[:2]) != platform.python_version_tuple()[:2]:
        pytest.skip("uwsgi was built for another Python")
    server.start("uwsgi")
    assert server.count() == 1
    old = server.worker()
    server.process.send_signal(signal.SIGHUP)
    until(lambda: server.worker() != old, explain=server.log)
    assert server.count() == 2
    replaces_a_failed_worker_and_stops(server)


def test_uvicorn_ends_with_its_voter_and_starts_again(server):
    server.start("uvicorn")
    assert server.count() == 1
    assert not server.fail_the_disk()
    assert server.wait() == 1
    server.start("uvicorn")
    assert server.count() == 2
    assert server.stop() in (0, -signal.SIGTERM)
    assert "Application shutdown complete" in server.log()
    assert server.log().count("engine.voter.failed") == 1
    assert "File too large" in server.log()
