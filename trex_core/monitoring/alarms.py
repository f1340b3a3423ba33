"""The wording of alerts about a replica's state, shared by logs, readiness checks and tools.

Each ``*_words`` text continues a sentence that begins with "voter 3 …" or "listener web …".
"""

from __future__ import annotations

from typing import Final

from trex_paxos.core.machine import METADATA, SERVICE_PREFIX
from trex_paxos.core.wire.messages import Divergence, Overload

_PAGE: Final = "See docs/troubleshooting.md, Replicas differ."
LISTENER_ADVICE: Final = (
    "First save both sides. Save the voters' state with `trex snapshot save FILE`. Save the "
    "listener's by copying its directory or, for a read replica, by querying it before its program "
    "exits. If the voters were restarted or restored since the listener first followed them, it "
    "may hold the only correct copy. Otherwise it is running different code, its program has "
    "changed the state, or its memory or store is damaged. Only if the voters are right, fix that "
    f"cause, and start the listener with an empty directory. {_PAGE}"
)
UNCOMPARED_WORDS: Final = "cannot compare its state with that of the voters"
UNCOMPARED_ADVICE: Final = (
    "A difference could go unnoticed. Make sure that it and the voters run the same versions of "
    "the class, TRex, Python and the libraries that its state uses. See "
    "docs/add-ons/operating-services.md, What is compared."
)
SNAPSHOT_ADVICE: Final = (
    "Nothing is lost: its journal is kept, and grows until a snapshot succeeds. Never delete the "
    "journal, because it may be the only copy. If the state is the cause, repair it with a "
    "command, which you may add to the class. Until a snapshot succeeds, do not change what the "
    "other commands do, because each restart replays their calls. Then try again: `trex snapshot "
    "--voter {}`. See docs/troubleshooting.md, A snapshot cannot be written."
)
STOP_ADVICE: Final = (
    "Nothing is lost, but the next start replays the calls since the last snapshot, so do not "
    "change what its commands do yet. For a backup, run `trex-voter salvage --id {0} --out FILE` "
    "now. Then start the voter, and run `trex snapshot --voter {0}`. If that fails too, `trex "
    "status` says what to repair"
)
DISK_STALL_ADVICE: Final = (
    "The disk is stuck or very slow. Check the disk, other programs that write to it, and the "
    "kernel's log. The voter continues automatically when the sync finishes."
)
LATE_LEASE_WORDS: Final = (
    "has let leases last more than 1.5 times their TTL plus a second, so a dead client keeps its "
    "lock for longer"
)
LATE_LEASE_ADVICE: Final = (
    "While it was the leader, it was paused, overloaded or without a majority, so clients may have "
    "been unable to renew their leases. Check the load on its machine, and whether a client is "
    "flooding it. See docs/internals/protocol.md, Leases."
)
OVERLOAD_S: Final = 60.0
"""For how many seconds a voter reports an overload."""
_NAME_BYTES_MAX: Final = 512
_BACKUP: Final = (
    "First back up every side, before you restart or replace any voter: `trex snapshot save FILE "
    "--voter N` for each voter. If one cannot write a snapshot, stop it, and run `trex-voter "
    "salvage --id N --out FILE` on its machine."
)
_CUT: Final = "…"


def one_line(text: str, bytes_max: int) -> str:
    """``text`` with non-printable characters escaped, in at most ``bytes_max`` bytes.

    A text that had to be cut ends with "…".
    """
    data = "".join(each if each.isprintable() else repr(each)[1:-1] for each in text).encode()
    if len(data) <= bytes_max:
        return data.decode()
    return data[: bytes_max - len(_CUT.encode())].decode(errors="ignore") + _CUT


def overload_words(found: Overload) -> str:
    """The text which says that a voter is overloaded, and by whom."""
    source = one_line(found.source, _NAME_BYTES_MAX)
    return (
        f"is overloaded by too many {one_line(found.kind, _NAME_BYTES_MAX)}, most of them from the "
        f"certificate '{source}'. Requests refused or delayed in the last minute: {found.count:,}"
    )


def overload_advice(found: Overload) -> str:
    """What still works at an overloaded voter, and what to do."""
    if found.kind == "connections":
        return (
            "Connected clients keep working, and an admin can still connect. Stop the programs "
            "that hold unnecessary connections, or raise the voter's limit on open files. See "
            "docs/limits.md, Connections."
        )
    return (
        "Lease renewals have priority, and other clients still get their turns. Slow down or stop "
        "the programs that use this certificate. See docs/limits.md, Overload."
    )


def divergence_words(found: Divergence) -> str:
    """The text which says from which voters a voter differs, and since when."""
    *others, last = map(str, found.voters)
    voters = f"voters {', '.join(others)} and {last}" if others else f"voter {last}"
    if found.only_bytes:
        return f"writes different snapshots than {voters}, first seen at slot {found.since:,}"
    words = f"has diverged from {voters}: results or states differ since slot {found.since:,}"
    return words + (", and a majority agrees against it" if found.outvoted else "")


def _restores(found: Divergence, voter: int) -> str:
    """A sentence on the last restore of each voter that ``found`` names."""
    slots = dict(zip(found.voters, found.others_restored, strict=False)) | {voter: found.restored}
    parts = []
    for each in sorted((voter, *found.voters)):
        slot = slots.get(each)
        known = f"at slot {slot:,}" if slot else "never"
        when = "unknown" if slot is None else known
        parts.append(f"voter {each} {when}")
    return f"Last restart or restore: {', '.join(parts)}."


def divergence_advice(found: Divergence, voter: int, machine: str) -> str:
    """Advice to the operator of ``voter``, which differs from other voters as ``found`` says: the
    backup, likely causes and remedy. ``machine`` names the cluster's state machine.
    """
    if found.only_bytes and machine.startswith(SERVICE_PREFIX):
        return (
            "The states may be equal: TRex could compare only their bytes. The class's own "
            "`snapshot` method may write equal states as different bytes, as pickle and sets do. "
            "If so, make its output canonical, or remove it and `restore`. Different versions of "
            "SQLite may also have written different pages. Otherwise the code is not "
            f"deterministic. {_PAGE}"
        )
    if found.only_bytes:
        return (
            "This is harmless if `snapshot` can give different bytes for equal states, as pickle "
            "and sets do. If so, make its output canonical. Otherwise the states differ, because "
            "`apply` is not deterministic, or because the voters' machines began with different "
            f"data. {_PAGE}"
        )
    causes = "Likely causes are damaged memory or a defect in TRex."
    if machine != METADATA:
        check = (
            " `check_deterministic` finds most of these."
            if machine.startswith(SERVICE_PREFIX)
            else ""
        )
        causes = (
            "Likely causes: a restore has lost a part of the state, the code is not deterministic "
            "(a clock, random numbers, the order of a set, a query that writes), or the voters run "
            f"different code.{check} Correct the cause."
        )
    if found.outvoted:
        remedy = (
            "The difference cannot be explained by a restore at the voters in the majority. If the "
            f"majority's data is right, give voter {voter} an empty disk, and run `trex voters "
            f"replace {voter}`."
        )
    else:
        remedy = (
            "A majority may be wrong: the voter that has run longest without a restore may hold "
            "the only correct copy. Check the data of each side, and go back to the correct one: "
            "`trex-voter recover --seed FILE --go-back`."
        )
    return f"{_BACKUP} {_restores(found, voter)} {causes} {remedy} {_PAGE}"


def listener_words(since: int) -> str:
    """The text which says that a listener differs from the voters since the slot ``since``."""
    return f"has diverged from the voters: results or states differ since slot {since:,}"
