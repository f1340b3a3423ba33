"""TRex builds on parts of uvicorn that it does not promise to keep, so its version has a bound."""

from __future__ import annotations

import inspect
import tomllib
from pathlib import Path

import uvicorn
from uvicorn.protocols.http.h11_impl import H11Protocol

from trex_paxos.runtime.http.connection import Connection

TESTED = (0, 59)
"""Raise this and the bound once the tests of the HTTP and etcd ports pass with a newer version."""


def test_no_version_newer_than_the_tested_one_is_installed():
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    (wanted,) = (each for each in project["dependencies"] if each.startswith("uvicorn"))
    assert wanted.endswith(f",<{TESTED[0]}.{TESTED[1] + 1}")
    assert tuple(map(int, uvicorn.__version__.split(".")[:2])) <= TESTED


def test_what_a_connection_overrides_is_still_there():
    for name in (
        "__init__",
        "connection_made",
        "connection_lost",
        "pause_writing",
        "resume_writing",
        "send_400_response",
    ):
        ours, theirs = (inspect.signature(vars(each)[name]) for each in (Connection, H11Protocol))
        assert list(ours.parameters) == list(theirs.parameters), name
