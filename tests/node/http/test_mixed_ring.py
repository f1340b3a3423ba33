"""The guide's store of 0.3.0 in one ring with nodes that use only HTTP, and carry no stamps."""

from __future__ import annotations

import json
import sys
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.e2e.harness import Child
from tests.node.http.http_nodes import HttpNode, HttpStore, is_in
from tests.node.stores import KEYS, open_stores
from tests.releases import FOURTH, check_out

pytestmark = [pytest.mark.anyio, pytest.mark.compatibility]


@contextmanager
def answering_copies(store):
    """The address at which the nodes of ``store`` answer the guide's requests for copies. They
    refuse only a wrong lease, so a request that names none gets whatever they have."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            ranges = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            node = store.nodes[self.headers["Node"]]
            rows = [(key, *row) for key, row in store.disks[node.name].items()]
            is_meant = self.headers["Lease"] in (None, str(node.lease))
            self.send_response_only(200 if is_meant else 421)
            self.end_headers()
            self.wfile.write(json.dumps([row for row in rows if is_in(row[0], ranges)]).encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@pytest.mark.full
async def test_the_guides_store_does_not_copy_from_a_restarted_node(cluster, web, tmp_path):
    keys = sorted(KEYS[:20])  # as many as the program prints
    program = check_out(FOURTH, tmp_path / "release") / "examples" / "ring_store.py"
    async with open_stores(cluster, "mixed") as stores:
        store = HttpStore(stores, web)
        with answering_copies(store) as address:
            await store.serve("a", "b", address=address)
            for key in keys:
                assert await store.put(key, "kept")
            name = store.kill("a").name
            store.nodes[name], store.disks[name] = HttpNode(store, name, web), {}
            assert (await store.nodes[name].hold(has_data=False)).error == (409, "exists")
            environment = {"TREX_CONFIG": str(cluster.config_path)}
            command = [sys.executable, program, stores.id("c"), "0"]
            child = Child("c", command, tmp_path / "c.log", environment)
            try:
                await store.until(lambda: not child.running or " serves " in child.output)
                assert f"with {keys}" in child.output
            finally:
                child.kill()
                await store.close()
