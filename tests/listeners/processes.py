"""``trex-listener run`` as a process, with its cluster file and credentials."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import anyio
from anyio.streams.text import TextReceiveStream

from tests.helpers.credentials import folder as folder_of
from tests.listeners.backbone import Backbone

DEADLINE_S = 60
VOTER_NUMBERS = ("id", "peer_port", "client_port", "archive_port")


def write_cluster_file(backbone: Backbone, folder: Path) -> Path:
    file = folder / "cluster.toml"
    config = backbone.cluster
    stream = config.stream
    lines = [f'name = "{config.name}"', f'cluster_id = "{config.cluster_id}"']
    lines += ["[stream]", f'group = "{stream.group}"', f"port = {stream.port}"]
    for voter in config.voters:
        lines += ["[[voters]]", f'directory = "{voter.directory}"', f'host = "{voter.host}"']
        lines += [f"{key} = {getattr(voter, key)}" for key in VOTER_NUMBERS]
    file.write_text("\n".join(lines))
    return file


def credentials(backbone: Backbone) -> dict[str, str]:
    """What its environment must say for a listener to find its credentials."""
    return {"TREX_CREDENTIALS": str(folder_of(backbone.cluster, "listener"))}


@asynccontextmanager
async def listener_process(
    backbone: Backbone, folder: Path, awaited: str = "listener.ready", **environment: str
):
    """A ``trex-listener`` process that has logged ``awaited``, and a way to await an event."""
    file = write_cluster_file(backbone, folder)
    process = await anyio.open_process(
        [
            sys.executable,
            "-m",
            "trex_paxos.listeners",
            "run",
            "--name",
            "p",
            "--dir",
            str(folder / "p"),
        ],
        env={**os.environ, "TREX_CONFIG": str(file), **credentials(backbone), **environment},
        stderr=subprocess.PIPE,
    )
    lines = TextReceiveStream(process.stderr)
    held, seen = "", set()

    async def until(event: str) -> dict:
        nonlocal held
        with anyio.fail_after(DEADLINE_S):
            while True:
                while "\n" in held:
                    line, held = held.split("\n", 1)
                    entry = json.loads(line)
                    seen.add(entry["event"])
                    if entry["event"] == event:
                        return entry
                held += await lines.receive()

    try:
        await until(awaited)
        if awaited == "listener.ready" and "listener.started" not in seen:
            await until("listener.started")  # only now is the SQL socket open
        yield process, until
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.aclose()


def sql_socket(folder: Path) -> Path:
    return folder / "p" / "sql.sock"
