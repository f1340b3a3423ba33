"""A restore by docs/recovery.md, with an agent's DNS behind nginx. Nobody touches its store."""

from __future__ import annotations

import json
import shutil
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path

import duckdb
import pytest

from tests.agent.dns.asking import lookup
from tests.e2e.docs.dns_site import proxy, served_by, web_server
from tests.e2e.runbooks import by_hand
from tests.e2e.runbooks.operating import SOON_S, Shell
from tests.helpers.waiting import until_async
from trex_paxos.admin.ports import PortBlock
from trex_paxos.dashboard.local import LocalCluster

HOST = "127.1.0.1"
FILE = """
name = "edge"
store = "{folder}/store"
[dns]
listen = ["127.0.0.1:{dns}"]
[members.web]
id = "web/1"
address = "{host}:{web}"
check = "tcp://{host}:{web}"
linger = 0
"""
# The agent reads the cluster file and its credentials from `etc`, as on a machine of its own.
START = """
trex agent run agent.toml --config etc/cluster.toml --credentials etc/credentials/agent >&2 &
agent=$!
"""
BRING = "rm -rf etc; mkdir etc; cp -r {0}/cluster.toml {0}/credentials etc\n"


@pytest.mark.full
@pytest.mark.timeout(900)
@pytest.mark.skipif(not shutil.which("nginx"), reason="nginx is not on the PATH")
async def test_lookups_work_once_the_agent_has_its_new_credentials(tmp_path):
    with ExitStack() as stack:
        enter = stack.enter_context
        short = Path(enter(tempfile.TemporaryDirectory()))  # a socket's path has at most 107 bytes
        dns, web, nginx, *_ = enter(closing(PortBlock())).ports
        (tmp_path / "agent.toml").write_text(FILE.format(folder=short, dns=dns, host=HOST, web=web))
        cluster = enter(LocalCluster(tmp_path / "old", 5))
        cluster.start_voters()
        variables = {"TREX_AGENT_RUN_DIR": str(short / "run"), "TREX_DEADLINE": str(SOON_S)}
        shell = enter(closing(Shell(tmp_path, cluster.environment | variables)))
        await shell.type("trex ring create web --prefix web/")
        await shell.type("trex cert issue agent --role writer --follow")
        await shell.type(BRING.format("old") + START)
        enter(web_server(HOST, web))
        enter(proxy(tmp_path, "nginx", nginx, dns, web))
        await until_async(lambda: served_by(nginx) == HOST, SOON_S, every_s=0.1)

        await shell.type(by_hand.BACKUP)
        # Only the old store knows this member, so no later answer may have it.
        await shell.type("trex members join web/lost --address 127.1.0.9:1")
        await until_async(lambda: len(lookup(dns, "web.service")) == 2, SOON_S, every_s=0.1)
        cluster.stop()
        await shell.type(by_hand.RESTORE)
        await shell.type(BRING.format("new"))
        assert "Restart the agent" in await shell.type("trex agent reload 2>&1 || true")
        await shell.type(f"kill $agent; wait $agent; {START}")

        def is_back():
            found = lookup(dns, "web.service")
            assert "127.1.0.9" not in found
            return found == [HOST] and served_by(nginx) == HOST

        await until_async(lambda: shell.log.count("agent.run.started") == 2, SOON_S, every_s=0.1)
        await until_async(is_back, SOON_S, every_s=0.1)
        old = short / "store/store.duckdb.old"
        await until_async(lambda: "listener.store.resumed" in shell.log, SOON_S, every_s=0.1)
        assert str(old) in shell.log and str(old) in await shell.type("trex agent status")
        ids = await shell.type(f"trex sql --dir {old.parent} --json 'SELECT id FROM members'")
        assert json.loads(ids) == [{"id": "web/1"}]
        with closing(duckdb.connect(old, read_only=True)) as audit:
            assert ("web/lost",) in audit.execute("SELECT key FROM history").fetchall()
