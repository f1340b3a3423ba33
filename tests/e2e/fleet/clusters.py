"""What the tests of a fleet do with their cluster."""

from __future__ import annotations

import json
from contextlib import contextmanager, suppress

from tests.e2e.harness import DEADLINE_S
from tests.helpers import command
from trex_paxos.dashboard.local import LocalCluster


@contextmanager
def cluster_in(folder, mode, voters=1):
    """A cluster whose stream has ``mode``. No voter runs yet."""
    with LocalCluster(folder, voters) as cluster:
        file = cluster.config_path
        file.write_text(file.read_text().replace("[stream]", f'[stream]\nmode = "{mode}"'))
        yield cluster


def as_admin(cluster, *words):
    """The output of a `trex` command, which must succeed."""
    ran = command.trex(*words, env=cluster.environment | {"TREX_DEADLINE": str(DEADLINE_S)})
    assert ran.returncode == 0, ran.stderr
    return ran.stdout


def rotate_one_step(cluster):
    """Take a step of the stream key's rotation, and wait until all voters have read their keys."""
    seen = {cluster.voter(each): cluster.voter(each).line_count for each in cluster.voter_ids}
    as_admin(cluster, "keys", "rotate", "--ring", "stream")
    for voter, since in seen.items():
        voter.wait_for_line(r"voter\.credentials\.read", DEADLINE_S, since)


def start_listener(cluster, name, credentials, *options, release=None):
    """Start a `trex-listener` without a store, of this version or of ``release``."""
    own = "--name", name, "--dir", cluster.directory / name, "--credentials", credentials
    return cluster.start(
        name, "trex_paxos.listeners", "run", *own, "--no-store", *options, extra=release
    )


def status_of(cluster, name):
    """The status file of the listener ``name``; empty before the first one."""
    with suppress(FileNotFoundError):
        return json.loads((cluster.directory / name / "status.json").read_text())
    return {}
