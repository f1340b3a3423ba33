"""Running ``trex config`` on a scripted cluster, and setting and reading its keys directly."""

from __future__ import annotations

import functools

import msgspec
import pytest

from tests.helpers.command import Ran
from trex_paxos.cli.commands.config import config_app
from trex_paxos.core.metadata.commands import LevelRaise, encode_command, text_or_bytes
from trex_paxos.voters import do

config = functools.partial(Ran, app=config_app)
"""Runs a verb of ``trex config``."""


def put(fake, **values):
    for key, value in values.items():
        fake.slot += 1
        fake.machine.apply(fake.slot, encode_command(do.put(key, value)))


def stored(fake) -> dict[str, str | bytes]:
    return {key: text_or_bytes(entry.raw) for key, entry in fake.machine.state.config.items()}


@pytest.fixture
def file(tmp_path):
    """Writes a file of keys; its path."""

    def write(text: str, name: str = "keys.toml") -> str:
        (tmp_path / name).write_text(text)
        return str(tmp_path / name)

    return write


def raised_to(level, fake, monkeypatch):
    fake.slot += 1
    fake.machine.apply(fake.slot, encode_command(LevelRaise(level)))
    status = fake.status
    monkeypatch.setattr(
        fake, "status", lambda *asked: msgspec.structs.replace(status(*asked), level=level)
    )
