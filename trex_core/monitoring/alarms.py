"""The texts of the alarms about a replica's state, shared by logs, readiness checks and tools.

Each ``*_words`` continues "voter 3 …" or "listener web …".
"""

from __future__ import annotations

from typing import Final

from trex_paxos.core.machine import METADATA, SERVICE_PREFIX
from trex_paxos.core.wire.messages import Divergence

_PAGE: Final = "See docs/troubleshooting.md, Replicas differ."
LISTENER_ADVICE: Final = (
    "What is read from it may be wrong. It may run other code than the voters, its program may "
    "have changed the state, or its memory or store is damaged. Correct that, and start it again "
    f"without its stored state. {_PAGE}"
)
SNAPSHOT_ADVICE: Final = (
    "Nothing is lost, but its journal grows until a snapshot succeeds. If the state is the cause, "
    "correct it with a command, or correct the class. Then try again: `trex snapshot --voter {}`."
)


def divergence_words(found: Divergence) -> str:
    """From which voters a voter differs, and since when."""
    *others, last = map(str, found.voters)
    voters = f"voters {', '.join(others)} and {last}" if others else f"voter {last}"
    if found.only_bytes:
        return f"writes other snapshots than {voters}, first seen at slot {found.since:,}"
    words = f"has diverged from {voters}: results or states differ since slot {found.since:,}"
    return words + (", and a majority agrees against it" if found.outvoted else "")


def divergence_advice(found: Divergence, voter: int, machine: str) -> str:
    """The likely causes and the remedy, for ``voter`` in a cluster that runs ``machine``."""
    if found.only_bytes:
        return (
            "This is harmless if `snapshot` can give different bytes for equal states, as pickle "
            "and sets do: make it write one form. Otherwise the states differ, because `apply` is "
            f"not deterministic. {_PAGE}"
        )
    causes = "Likely causes are damaged memory or a defect in TRex."
    if machine != METADATA:
        check = " `check_deterministic` finds most." if machine.startswith(SERVICE_PREFIX) else ""
        causes = (
            "Likely causes: the code is not deterministic (a clock, random numbers, the order of a "
            f"set, a query that writes), or the voters run different code.{check} Correct it first."
        )
    if found.outvoted:
        remedy = f"Give voter {voter} an empty disk, and run `trex voters replace {voter}`."
    else:
        remedy = (
            "If no majority agrees, choose the voter whose state you keep: `trex snapshot save "
            "FILE --voter N`, then `trex init DIR --seed FILE`."
        )
    return f"{causes} {remedy} {_PAGE}"


def listener_words(since: int) -> str:
    """That a listener differs from the voters, and since when."""
    return f"has diverged from the voters: results or states differ since slot {since:,}"
