"""One node of the guide's store: what it acknowledges is whole, and is on the disk."""

import signal
import socket
import sys
from contextlib import closing
from http.client import HTTPConnection

import pytest

from tests.add_ons.node.e2e.store import PROGRAM, edited
from tests.e2e.harness import Child, LocalCluster
from tests.helpers.waiting import SOON_S
from trex_paxos import connect_blocking

pytestmark = [pytest.mark.e2e, pytest.mark.compatibility]
SERVES = "    node.wait_current()\n"
SHOWS_SYNC = """    print("synchronous:", sql("PRAGMA synchronous"), flush=True)\n"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("store")
    program = edited(PROGRAM, {SERVES: SERVES + SHOWS_SYNC}, folder / "store.py")
    with LocalCluster(folder, 1) as cluster:
        cluster.start_voters()
        with connect_blocking(cluster.config_path, deadline_s=SOON_S) as client:
            client.rings.create("store", prefix="store-", replicas=1)
        command = [sys.executable, program, "store-1", "0", "--file", folder / "store.sqlite"]
        environment = {"TREX_CONFIG": str(cluster.config_path)}
        child = cluster.children["node"] = Child("node", command, folder / "node.log", environment)
        child.wait_for_line(" serves on port ", SOON_S)
        yield child
        child.send(signal.SIGTERM)
        assert child.wait(SOON_S) == 0


def address_of(node):
    return "127.0.0.1", int(node.output.partition(" serves on port ")[2].split()[0])


def ask(node, method, body=None):
    with closing(HTTPConnection(*address_of(node), timeout=SOON_S)) as connection:
        connection.request(method, "/key", body)
        response = connection.getresponse()
        return response.status, response.read()


def test_sqlite_syncs_the_end_of_a_commit(node):
    """A commit ends when its journal is deleted. Only level 3, EXTRA, syncs that deletion."""
    assert "synchronous: [(3,)]" in node.output


@pytest.mark.parametrize(
    ("rest", "status"),
    [
        (b"Transfer-Encoding: chunked\r\n\r\n3\r\nnew\r\n0\r\n\r\n", b"411"),
        (b"Content-Length: 9\r\n\r\nnew", b"400"),
    ],
    ids=["in chunks", "cut short"],
)
def test_a_value_that_was_not_read_whole_is_refused(node, rest, status):
    assert ask(node, "PUT", b"old")[0] == 200
    with socket.create_connection(address_of(node), SOON_S) as connection:
        connection.sendall(b"PUT /key HTTP/1.1\r\nHost: store\r\n" + rest)
        connection.shutdown(socket.SHUT_WR)
        with connection.makefile("rb") as response:
            assert response.readline().split()[1] == status
    assert ask(node, "GET") == (200, b'"old"\n')
