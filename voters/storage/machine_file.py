"""Records which state machine a voter's data belongs to.

The machine's name (``core.machine``) is stored on the first line of a file. An optional second line
holds the journal's incarnation, so that the file is ignored after the journal is reformatted. If
there is no such file, the machine is inferred from the data.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from trex_paxos.client.machines import is_command_of_metadata
from trex_paxos.core.machine import METADATA, OWN_MACHINE, SERVICE_PREFIX, TooOld, service_machine
from trex_paxos.core.metadata.calls import is_service, split_state
from trex_paxos.core.metadata.encoding import state_from
from trex_paxos.core.metadata.state import StateError
from trex_paxos.core.snapshot import Snapshot
from trex_paxos.core.wire.messages import Kind, decode_value
from trex_paxos.runtime.system.durable import write_whole

MACHINE_FILE: Final = "MACHINE"
STRAY_SHARE: Final = 0.1
"""Older clients sent commands to any machine. If no more than this share of the commands in a log
is not for the metadata, those commands may be such mistakes.
"""


def read_machine(directory: Path, incarnation: int | None = None) -> str:
    """The machine name in the file of ``directory``; "" if there is no valid name, or if the file
    was written for a journal with another ``incarnation``. A missing file gives "" too. Raises
    ``OSError`` if the file cannot be read.
    """
    try:
        text = (directory / MACHINE_FILE).read_text("utf-8", errors="replace")
    except FileNotFoundError:
        return ""
    name, _, rest = text.partition("\n")
    is_name = name in (METADATA, OWN_MACHINE) or name.startswith(SERVICE_PREFIX)
    is_current = incarnation is None or rest.strip() in ("", f"{incarnation:016x}")
    return name if is_name and is_current else ""


def write_machine(directory: Path, name: str, incarnation: int) -> None:
    """Record durably in ``directory`` that the journal with the id ``incarnation`` belongs to the
    state machine ``name``. Raises ``OSError`` if the file cannot be written.
    """
    write_whole(directory / MACHINE_FILE, [f"{name}\n{incarnation:016x}\n".encode()])


def machine_of_state(snapshot: Snapshot) -> str:
    """The machine that wrote ``snapshot``; "" if a newer version may have written it. Decodes the
    whole state, because the bytes of a user's machine may begin like any other machine's.
    """
    try:
        head, metadata, _ = split_state(snapshot.machine)
        if head is not None:
            return service_machine(head.name)
        state_from(metadata)
    except StateError:
        return OWN_MACHINE
    except TooOld:
        return ""
    return METADATA


def machine_of_log(values: Iterable[bytes]) -> str:
    """The machine that the commands in ``values`` are for; SERVICE_PREFIX for some service, and ""
    if the commands do not show the machine. The leader's own commands are proof: any cluster of the
    built-in machine that began with feature levels has such a command.
    """
    is_built_in = has_calls = False
    commands = foreign = 0
    for value in map(decode_value, values):
        if value.kind in (Kind.COMMAND, Kind.ENGINE):
            is_known = is_command_of_metadata(value.command)
            is_built_in |= is_known and value.kind == Kind.ENGINE
            has_calls |= is_service(value.command)
            commands += 1
            foreign += not is_known
    if is_built_in:
        return SERVICE_PREFIX if has_calls else METADATA
    if foreign:
        return OWN_MACHINE if foreign > STRAY_SHARE * commands else ""
    return METADATA if commands else ""
