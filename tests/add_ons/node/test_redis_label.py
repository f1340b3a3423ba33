"""The guide's label for Redis: a node notices that its Redis has gone back to a snapshot."""

import shutil
import threading
from contextlib import ExitStack, closing

import pytest
from redis import Redis

from tests.conftest import ROOT
from tests.e2e.harness import Child, LocalCluster
from tests.helpers.readme import blocks
from tests.helpers.waiting import SOON_S, until
from trex_paxos import connect_blocking, open_node_blocking
from trex_paxos.admin.ports import PortBlock

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.skipif(not shutil.which("redis-server"), reason="redis-server is not on the PATH"),
    pytest.mark.compatibility,
]
KEYS = [f"key-{number}" for number in range(16)]


class RedisNode:
    """A node with a Redis of its own. A row is the version, a space, and the value."""

    def __init__(self, name, port, cluster, nodes, stack):
        self._name, self._port, self._cluster, self._nodes = name, port, cluster, nodes
        # A restart holds the lock, so no request fails, and only the label can tell of it.
        self._lock = threading.RLock()
        self._start_redis()
        self.redis = stack.enter_context(Redis("127.0.0.1", port, decode_responses=True))
        recipe = {"redis": self.redis}
        exec(blocks("python", ROOT / "docs/add-ons/store.md")[-1], recipe)
        opening = open_node_blocking(
            name,
            cluster=cluster.config_path,
            copy=self._copy,
            load_label=lambda: self._locked(recipe["load_label"]),
            save_label=lambda text: self._locked(recipe["save_label"], text),
        )
        self.node = stack.enter_context(opening)
        nodes[name] = self
        self.node.wait_current(deadline_s=SOON_S)

    def _start_redis(self):
        name, folder = f"redis-{self._name}", self._cluster.directory
        command = [shutil.which("redis-server"), "--bind", "127.0.0.1", "--port", self._port]
        command += ["--dir", folder, "--dbfilename", f"{name}.rdb"]
        self._server = Child(name, command, folder / f"{name}.log", {})
        self._cluster.children[name] = self._server
        self._server.wait_for_line("Ready to accept connections", SOON_S)

    def crash_redis(self):
        """Returns the rows that Redis has after its restart."""
        with self._lock:
            self._server.kill()
            self._start_redis()
            return self.rows()

    def _locked(self, function, *arguments):
        with self._lock:
            return function(*arguments)

    def rows(self):
        return self._locked(self.redis.hgetall, "data")

    def _keep(self, rows):
        with self._lock:
            for key, row in rows.items():
                self.redis.hset("data", key, max(row, self.redis.hget("data", key) or ""))

    def _call(self, peer, values=()):
        """Store ``values`` at ``peer``, and return all its rows."""
        other = self._nodes[peer.id]
        with other.node.answering(peer.stamp) as request:
            other._keep({key: f"{request.version} {value}" for key, value in values})
            rows = other.rows()
        peer.answered(request.answer_stamp)
        return rows

    def _copy(self, source, ranges):
        self._keep({key: row for key, row in self._call(source).items() if key in ranges})

    def put(self, key, value):
        self.node.write(
            key,
            send=lambda owner: self._call(owner, [(key, value)]),
            version_of=lambda owner: self._call(owner).get(key, "").rpartition(" ")[0] or None,
        )

    def get(self, key):
        return self.node.read(key, lambda owner: self._call(owner)[key].split()[-1])


def test_a_node_copies_again_after_its_redis_has_loaded_a_snapshot(tmp_path):
    with LocalCluster(tmp_path, 1) as cluster, closing(PortBlock()) as block, ExitStack() as stack:
        cluster.start_voters()
        with connect_blocking(cluster.config_path, deadline_s=SOON_S) as client:
            client.rings.create("store", prefix="store-", replicas=2)
        nodes = {}
        first = RedisNode("store-1", block.ports[0], cluster, nodes, stack)
        second = RedisNode("store-2", block.ports[1], cluster, nodes, stack)
        for key in KEYS:
            first.put(key, "old")
        first.redis.save()
        snapshot = first.rows()
        for key in KEYS:
            first.put(key, "new")

        assert first.crash_redis() == snapshot != second.rows()
        assert {each.get(key) for each in (first, second) for key in KEYS} == {"new"}
        until(lambda: first.rows() == second.rows() and first.node.status == "current")
