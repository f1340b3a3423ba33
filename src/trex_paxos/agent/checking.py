"""``trex agent check``: finds errors in the configuration or the installation that would make a
running agent fail. The check does not need a cluster."""

from __future__ import annotations

import os
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import anyio

from trex_paxos.agent.following import load_modules
from trex_paxos.agent.handover import HELD_VARIABLE, STORE_VARIABLE
from trex_paxos.agent.ignored import ADVICE, ignored_files
from trex_paxos.agent.reading import read_settings
from trex_paxos.agent.render.options import RenderError
from trex_paxos.agent.settings import Settings
from trex_paxos.agent.status import Finding
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.commands import (
    LEASE_TTL_MS_MAX,
    RejectedResult,
    decode_result,
    encode_command,
)
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.metadata.transitions import apply
from trex_paxos.runtime.aio.loop_thread import loop_options
from trex_paxos.runtime.http.binding import listening
from trex_paxos.runtime.system.paths import exists, is_dir


def check_agent(file: Path, held_port: str | None) -> Settings:
    """Raise unless this installation can run ``file``. At a reload, ``held_port`` is the running
    agent's port. Then a different port must be free, and a different store writable."""
    settings = read_settings(file)

    def place(key: str) -> str:
        return f"{settings.places[key]}: {key}"

    import_module("trex_paxos.agent.life")
    load_modules(settings)
    anyio.run(anyio.sleep, 0, backend_options=loop_options())  # loads the event loop's libraries
    for name, member in settings.members.items():
        if member.options.ttl_ms > LEASE_TTL_MS_MAX:
            raise ConfigError(
                f"{place(f'members.{name}')}: ttl: the value is longer than the limit of one day. "
                "Shorten it"
            )
        _, result, _ = apply(EMPTY, 1, encode_command(member.options.join))
        if isinstance(refusal := decode_result(result), RejectedResult):
            raise ConfigError(f"{place(f'members.{name}')}: {refusal.detail}")
    for name, options in settings.files.items():
        from trex_paxos.agent.render.kept_file import check_file

        try:
            check_file(options)
        except RenderError as error:
            raise ConfigError(f"{place(f'files.{name}')}: {error}") from error
    held = f" {held_port} {os.environ.get(HELD_VARIABLE, '')} "  # a path may contain spaces
    for key, address in (("http", settings.http), ("http_write", settings.http_write)):
        if address and held_port is not None and f" {address} " not in held:
            with listening(place(key), address):
                pass
    if settings.dns and held_port is not None:
        from trex_paxos.agent.dns.sockets import bound

        for key in settings.dns_sockets():
            if f" {key} " not in held:
                bound(key, settings.places["dns"]).close()
    # The agent does without a store that it may not use. So that must not block each reload.
    is_new_store = str(settings.store) != os.environ.get(STORE_VARIABLE)
    if settings.store and held_port is not None and is_new_store:
        nearest = next(each for each in (settings.store, *settings.store.parents) if exists(each))
        if not (is_dir(nearest) and os.access(nearest, os.W_OK)):
            raise ConfigError(f"{place('store')}: {nearest} is not a writable directory")
    return settings


def warnings_of(path: Path, settings: Settings) -> Iterator[Finding]:
    """What the agent of ``path`` can run with, but is probably a mistake."""
    for file, _ in ignored_files(path, settings):
        yield Finding(f"the agent ignores {file}, which looks like a configuration file. {ADVICE}")
    for name, member in settings.members.items():
        if settings.dns and settings.dns.ttl and settings.dns.ttl >= member.options.linger_s:
            yield Finding(
                f"the ttl in [dns] is not shorter than the linger time of members.{name}, so a "
                "cached DNS response can point to a server that has stopped. Lower ttl, or raise "
                "linger"
            )
    if is_dir(path) and not settings.has_tables():
        yield Finding(
            f"no *.toml file in {path} has a table, so the agent would register no members and "
            "render no files. Check the directory and the names of its files"
        )
