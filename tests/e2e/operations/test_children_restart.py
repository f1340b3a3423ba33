"""Child processes whose restart fails are tried again, and `trex status` names them meanwhile."""

from __future__ import annotations

import os
import signal
import sys

import pytest

from tests.add_ons.etcd.processes import cluster, event, ports, start
from tests.e2e.harness import PATIENT, trex
from tests.helpers.waiting import until

__all__ = ["cluster", "ports"]
pytestmark = pytest.mark.e2e

REDIRECT = "import sys; sys.executable = {!r}\n"
DOWN = "Voter 1 has lost its archive process", "has an HTTP service that is down"


def test_children_return_after_the_interpreter_was_away(cluster, ports, tmp_path, monkeypatch):
    python = tmp_path / "python"
    python.write_text(f'#!/bin/sh\nexec {sys.executable} "$@"\n')
    python.chmod(0o755)
    (tmp_path / "sitecustomize.py").write_text(REDIRECT.format(str(python)))
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    cluster.start_voters()
    listener = start(cluster, f"--http=127.0.0.1:{ports[0]}")
    children = [(cluster.voter(1), "voter.archive"), (listener, "listener.http")]
    pids = [event(owner, f"{name}.ready")["pid"] for owner, name in children]
    counts = [owner.line_count for owner, _ in children]

    def named():
        said = " ".join(trex(cluster, "status", *PATIENT)[1].split())
        return [words in said for words in DOWN]

    assert not any(named())
    away = python.rename(tmp_path / "away")
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
    until(lambda: all("cannot be started" in owner.output for owner, _ in children))
    until(lambda: all(named()))
    assert "archive process" in " ".join(trex(cluster, "doctor")[1].split())
    away.rename(python)
    for (owner, name), since in zip(children, counts, strict=True):
        event(owner, f"{name}.ready", since)
    until(lambda: not any(named()))


def test_a_voter_that_could_not_start_with_its_credentials_is_named(cluster):
    cluster.start_voters()
    event(cluster.voter(1), "voter.ready")
    key = cluster.credentials("voter-1") / "node.key"
    for mode, is_named in ((0o644, True), (0o600, False)):
        key.chmod(mode)
        until(lambda: ('"credentials_refused"' in trex(cluster, "status", "--json")[1]) == is_named)  # noqa: B023
