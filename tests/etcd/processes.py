"""A listener with an etcd endpoint as a process: starting it, and waiting for its events."""

from __future__ import annotations

import json

SOON_S = 60.0


def start(cluster, *options, **environment):
    place = ("--name", "here", "--dir", cluster.directory / "here")
    return cluster.start("here", "trex_paxos.listeners", "run", *place, *options, extra=environment)


def event(listener, name, since=0):
    return json.loads(listener.wait_for_line(f'.*"{name}".*', SOON_S, since)[0])
