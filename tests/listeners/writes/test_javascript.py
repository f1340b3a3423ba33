"""The JavaScript package and ``examples/http/server.mjs``, with real listeners."""

from __future__ import annotations

import shutil
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.agent.dns.asking import lookup
from tests.helpers.command import Ran
from tests.helpers.waiting import SOON_S, until
from tests.listeners.writes.languages import EXAMPLES, NODE, javascript, needs_node, open_site
from trex_paxos.admin.ports import PortBlock
from trex_paxos.core.metadata.members.conditions import condition_of

pytestmark = [pytest.mark.e2e, needs_node]
TREX = Path(sys.executable).with_name("trex")
EVERYTHING = """
    const changes = trex.watch("go/");
    const key = async (name) => {
      while (!(await changes.next()).value.changes.some((each) => each.key === name));
    };
    await trex.lock("job", async ({ token }) => {
      console.log("holds", token);
      await key("go/release");
    }, { ttlMs: 60_000 });

    await trex.elect("lead", "me:80", async ({ signal }) => {
      console.log("leads");
      await sleep(600_000, null, { signal });
    }, { ttlMs: 6000 }).catch((error) => console.log(error.code));

    const stop = new AbortController();
    let check = () => true;
    const options = { intervalMs: 20, timeoutMs: 100, lingerMs: 0, signal: stop.signal };
    const registered = trex.register("web/1", { address: "me:80" }, () => check(), options);
    while (!(await trex.pick("k"))) await sleep(20);
    console.log("picked", (await trex.pick("k")).address);
    check = () => new Promise(() => {});
    await key("go/stop");
    stop.abort();
    await registered;
    await changes.return();
"""


def test_node_locks_leads_registers_picks_and_watches_while_a_listener_dies():
    with open_site(1) as site:
        client, place = site.client, site.cluster.directory
        node = site.run("node", *javascript(EVERYTHING), *site.addresses)
        token = int(node.wait_for_line(r"holds (\d+)", SOON_S)[1])
        command = site.run("cli", TREX, "lock", "job", "--", "printenv", "TREX_FENCING_TOKEN")
        until(lambda: len(client.locks("job")) == 2)
        listed = Ran("locks", "--json", "--config", site.cluster.config_path).out
        assert "http through one" in listed

        site.cluster.children["one"].kill()
        client.put("go/release", "")
        assert int(command.wait_for_line(r"^\d+$", SOON_S)[0]) > token

        node.wait_for_line("leads", SOON_S)
        get = "-sS", "--unix-socket", place / "two.sock", "http://localhost/v1/elections/lead"
        seen = site.run("curl", shutil.which("curl"), *get)
        client.revoke(int(seen.wait_for_line(r'"me:80","lease":(\d+)', SOON_S)[1]))
        node.wait_for_line("^lost$", SOON_S)

        node.wait_for_line("picked me:80", SOON_S)
        hung = "reported: no result within 100 ms"
        until(lambda: condition_of(client.member("web/1")).error == hung)
        client.put("go/stop", "")
        assert node.wait(SOON_S) == 0, node.output
        assert client.member("web/1") is None


PICKS = """
    for (let last; ; await sleep(50)) {
      const keys = Array.from({ length: 20 }, (_, number) => `key ${number}`);
      const ids = new Set();
      for (const key of keys) ids.add((await trex.pick(key, { ring: "web" }))?.id);
      const line = [...ids].sort().join(" ");
      if (line !== last) console.log((last = line));
    }
"""
AGENT = """
[dns]
listen = ["127.0.0.1:{port}"]
[files.servers]
template = "{place}/servers.j2"
to = "{place}/servers"
"""


@pytest.mark.full
@pytest.mark.parametrize("has_old_voters", [False, True], ids=["new-voters", "old-voters"])
def test_a_server_that_fails_hangs_or_dies_leaves_pick_dns_and_a_file(has_old_voters):
    with open_site(1, has_old_voters=has_old_voters) as site, closing(PortBlock()) as block:
        client, place, (dns_port, port, *_) = site.client, site.cluster.directory, block.ports
        client.rings.create("web", prefix="web/")
        (place / "servers.j2").write_text('{% for m in serving("web") %}{{ m.id }} {% endfor %}')
        (place / "agent.toml").write_text(AGENT.format(port=dns_port, place=place))
        run_dir = {"TREX_AGENT_RUN_DIR": str(place / "run")}
        agent = site.run("agent", TREX, "agent", "run", place / "agent.toml", **run_dir)
        picks = site.run("picks", *javascript(PICKS), *site.addresses)

        def serve(number):
            arguments = f"web/{number}", f"127.0.0.{number}:{port}", *site.addresses
            variables = {"FAIL_FILE": str(place / f"fail-{number}"), "TTL_MS": "4000"}
            return site.run(f"web-{number}", NODE, EXAMPLES / "server.mjs", *arguments, **variables)

        def serving(*numbers):
            ids, file = [f"web/{each}" for each in numbers], place / "servers"
            until(
                lambda: file.exists() and file.read_text().split() == ids,
                explain=agent.log.read_text,
            )
            until(lambda: lookup(dns_port, "web.service") == [f"127.0.0.{n}" for n in numbers])
            until(lambda: picks.output.split("\n")[-1].split() == ids, explain=picks.log.read_text)

        _, _, server = serve(1), serve(2), serve(3)
        serving(1, 2, 3)
        (place / "fail-3").touch()
        serving(1, 2)
        client.update("web/3", state="draining")
        (place / "fail-3").unlink()
        until(lambda: condition_of(client.member("web/3")).error is None)  # it has reported a pass
        assert client.member("web/3").state == "draining"
        client.update("web/3", state="up")
        serving(1, 2, 3)

        server.pause()
        serving(1, 2)
        server.resume()
        serving(1, 2, 3)
        server.kill()
        serving(1, 2)

        server = serve(3)
        serving(1, 2, 3)
        assert server.terminate(SOON_S) == 0
        assert client.member("web/3") is None
