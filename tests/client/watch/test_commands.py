"""``trex watch --via`` with real processes, and the commands that need the stream."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shlex
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.helpers.readme import API, blocks
from trex_paxos import connect_blocking, open_listener
from trex_paxos.admin.ports import PortBlock
from trex_paxos.core.access import Grant
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters import ConfigError

SOON_S = 90


def run(command, **environment):
    program, *words = shlex.split(command)
    return subprocess.run(
        [Path(sys.executable).with_name(program), *words],
        env=os.environ | {name: str(value) for name, value in environment.items()},
        capture_output=True, text=True, timeout=SOON_S,
    )  # fmt: skip


def test_a_writer_follows_its_prefix_across_a_restart_of_the_listener(tmp_path):
    with LocalCluster(tmp_path, 1) as cluster, closing(PortBlock()) as block:
        own, shown = cluster.credentials("billing"), cluster.credentials("etcd")
        cluster.authority.issue(Grant("billing", "writer", ("b/",), ("b/",)), own)
        cluster.authority.issue(Grant("etcd", "writer"), shown, for_etcd=True, hosts=["127.0.0.1"])
        cluster.start_voters()
        http, etcd = f"unix:{tmp_path}/http", f"127.0.0.1:{block.ports[0]}"
        listen = ("web", "trex_paxos.listeners", "run", "--name=web", f"--dir={tmp_path}/web")
        listen += (f"--http={http}", f"--etcd={etcd}", f"--etcd-certificate={shown}")
        listener = cluster.start(*listen)
        with connect_blocking(cluster.config_path, own, deadline_s=SOON_S) as client:
            slots = [client.put("b/rate", "0").slot]
            watch = ("trex_paxos.dashboard.cli", "watch", "--prefix=b/", "--since=0", "--count=2")
            alone = {"TREX_CONFIG": f"{tmp_path}/none", "TREX_DEADLINE": str(SOON_S)}
            certified = alone | {"TREX_CREDENTIALS": str(own), "TREX_VIA": f"https://{etcd}"}
            words = cluster.start("words", *watch, "--via", http, extra=alone)
            lines = cluster.start("lines", *watch, "--json", extra=certified)
            words.wait_for_line("config b/rate: - -> '0'", SOON_S)
            lines.wait_for_line("b/rate", SOON_S)
            for number, via in enumerate(((), ("--via", http))):
                given = (*watch[:2], "--since=9999999999", f"--config={cluster.config_path}", *via)
                ahead = cluster.start(f"ahead-{number}", *given, f"--deadline={SOON_S}")
                ahead.wait_for_line("Slot 9999999999 is beyond the newest", SOON_S)
            listener.terminate()
            slots.append(client.put("b/rate", "1").slot)
            cluster.start(*listen)
        assert words.wait(SOON_S) == lines.wait(SOON_S) == 0
        words.wait_for_line("config b/rate: '0' -> '1', by 'billing'$", SOON_S)
        last = json.loads(lines.wait_for_line(r'^\{.*"1".*', SOON_S)[0])
        old, new = ({"key": "b/rate", "value": str(n), "slot": slots[n]} for n in (0, 1))
        change = {"slot": slots[1], "kind": "config", "key": "b/rate", "old": old, "new": new}
        assert last == change | {"writer": None, "caller": None}  # an etcd port cannot tell
        assert "shows only keys" in lines.output and "shows only keys" not in words.output


def test_exit_codes(tmp_path):
    done = run(f"trex watch --via unix:{tmp_path}/none --deadline 0.01")
    assert done.returncode == 4 and "no listener has served" in done.stderr
    done = run("trex watch --via nonsense")
    assert done.returncode == 2 and "Write https://HOST:PORT" in done.stderr


def test_commands_that_need_the_stream_name_the_role_and_both_ways_out(tmp_path):
    with LocalCluster(tmp_path, 1) as cluster:
        own = cluster.credentials("billing")
        cluster.authority.issue(Grant("billing", "writer", ("b/",)), own)
        for command in (
            "trex watch",
            "trex sql 'SELECT 1'",
            f"trex-listener run --name a --dir {tmp_path}/a",
        ):
            done = run(command, TREX_CONFIG=cluster.config_path, TREX_CREDENTIALS=own)
            assert done.returncode == 1, done.stderr
            assert "role writer" in done.stderr and "trex watch --via" in done.stderr
            assert "`trex cert issue --role writer --prefix b/ --follow billing`" in done.stderr


@pytest.mark.parametrize(
    ("role", "rights"),
    [("reader", {}), ("writer", {"prefixes": ("a",), "read_prefixes": ("b",)})],
)
async def test_open_listener_names_them_too(ports, role, rights):
    with pytest.raises(ConfigError) as raised:
        async with open_listener(ports.cluster.config_path, ports.issue(role, **rights), name="a"):
            pass
    assert re.search(f"role {role}.*`trex cert issue --role listener .*--via", str(raised.value))


async def test_the_program_of_the_manual(ports):
    (program,) = (each for each in blocks("py", API) if "client.watch(" in each)
    own = ports.issue("writer", prefixes=("billing/",), read_prefixes=("billing/",))
    program = program.replace("connect()", f"connect(deadline_s={SOON_S})")
    done = await asyncio.to_thread(
        run,
        f"python -W error -c {shlex.quote(program)}",
        TREX_CONFIG=ports.cluster.config_path,
        TREX_CREDENTIALS=own,
        TREX_VIA=await ports.serve("http"),
    )
    assert (done.returncode, done.stderr) == (0, "") and "billing/rate" in done.stdout
