"""Identifies which state machine a voter or a cluster runs, from the machine's name.

The names are defined in ``core.machine``. This module says what each machine supports, and how to
describe it in a message.
"""

from __future__ import annotations

from collections.abc import Iterable

from trex_paxos.core.levels import ETCD_LEVEL
from trex_paxos.core.machine import METADATA, OWN_MACHINE, SERVICE_PREFIX, TooOld
from trex_paxos.core.metadata.commands import (
    CommandError,
    decode_command,
    decode_question,
    level_of,
)
from trex_paxos.core.request_errors import Unavailable
from trex_paxos.core.wire.messages import COMMAND_BYTES_MAX, KV_COMMAND_BYTES_MAX, Status


def machine_of_cluster(statuses: Iterable[Status]) -> str:
    """The machine of the cluster whose voters gave ``statuses``: the leader's machine, or else the
    machine of the voter with the most committed slots. Without any status, "".
    """
    ranked = sorted(statuses, key=lambda each: (each.role != "leader", -each.fixed))
    return (ranked[0].machine or METADATA) if ranked else ""


def is_named(name: str, wanted: str) -> bool:
    """True if ``name`` is the machine ``wanted``. SERVICE_PREFIX alone stands for any service."""
    return name.startswith(wanted) if wanted == SERVICE_PREFIX else name == wanted


def command_bytes_max(command: bytes, name: str = METADATA) -> int:
    """The limit on the size of ``command`` for the machine ``name``. Only etcd's commands have the
    higher limit. A leader proposes no such command before the feature level is raised, so no older
    node receives one.
    """
    is_of_etcd = name != OWN_MACHINE and level_of(command) == ETCD_LEVEL
    return KV_COMMAND_BYTES_MAX if is_of_etcd else COMMAND_BYTES_MAX


def why_not_for(name: str, wanted: str) -> str:
    """Why a client of the machine ``wanted`` ("": any) cannot use a voter that runs ``name``; "" if
    the client can. A service offers the metadata too.
    """
    if not wanted or is_named(name, wanted) or (wanted == METADATA and name != OWN_MACHINE):
        return ""
    if wanted == METADATA:
        return (
            f"this cluster runs {in_words(name)}, so it has no keys, members, leases or locks: "
            "send it commands from your program, with `open_driver`"
        )
    runs = in_words(name)
    return f"this cluster runs {runs}, not {in_words(wanted)}: check the cluster file that you use"


def is_command_of_metadata(command: bytes) -> bool:
    """True if all of ``command``, to the last byte, is a command of the built-in machine."""
    try:
        decode_command(command)
    except CommandError, TooOld:
        return False
    return True


def is_query_of_metadata(query: bytes) -> bool:
    """True if ``query`` is a query of the built-in machine."""
    try:
        decode_question(query)
    except CommandError:
        return False
    return True


def in_words(name: str) -> str:
    """Describe the machine ``name`` in words that fit into a sentence."""
    if name.startswith(SERVICE_PREFIX):
        service = name.removeprefix(SERVICE_PREFIX)
        return f"the service {service}" if service else "a service"
    return "a state machine of your own" if name == OWN_MACHINE else "the built-in metadata machine"


def how_to_start(name: str, voter: int | str) -> str:
    """How to start ``voter`` with the machine ``name`` ("": unknown), as a phrase to follow "start
    it with".
    """
    if name == METADATA:
        return f"`trex-voter run --id {voter}`"
    if name.startswith(SERVICE_PREFIX):
        service = name.removeprefix(SERVICE_PREFIX)
        named = service if service.isidentifier() else "CLASS"
        return f"`trex-voter run --id {voter} --service MODULE:{named}`"
    if name == OWN_MACHINE:
        return f"your program, which calls `open_voter(voter_id={voter}, machine=...)`"
    return (
        f"`trex-voter run --id {voter}` (add `--service` if the cluster runs a service), or with "
        "your program if that has a state machine of its own"
    )


def has_own_machine(found: Iterable[Status | Unavailable]) -> bool:
    """True if these voters run a user's own state machine (``Machine``).

    A voter that knows no leader may have been started with the wrong machine, so such voters count
    only if no voter knows a leader.
    """
    answered = [each for each in found if isinstance(each, Status)]
    led = [each for each in answered if each.leader]
    return any(each.machine == OWN_MACHINE for each in led or answered)
