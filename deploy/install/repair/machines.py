"""~/trex/machines, the list of the credentials that ``send`` has copied to each machine.

The list is kept by the operator because a machine cannot be asked: it could claim to have had an
admin's credentials. Voters are not in the list, since the cluster file says where they are.
"""

from __future__ import annotations

import fcntl
import os
import shlex
import sys
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from repair import files, trex
from repair.cluster_file import Voter
from repair.console import RepairError, say, to_do
from repair.on_server.host import VOTER_NAME
from repair.on_server.paths import exists, is_dir

PATH: Final = files.HOME / "machines"
_HEADING: Final = (
    "# HOST USER NAME, for all credentials that `send` has copied. Recoveries and changes of the\n"
    "# voters send credentials to these machines. Delete the lines of one that is stolen or gone.\n"
)


class Delivery(NamedTuple):
    """The credentials ``name`` belong to the account ``user`` on ``host``."""

    host: str
    user: str
    name: str

    @classmethod
    def of(cls, voter: Voter) -> Delivery:
        """A voter's own credentials."""
        return cls(voter.host, "trex", voter.name)


def _line(delivery: Delivery) -> str:
    return f"{shlex.join(delivery)}\n"


def _create() -> None:
    """Start the list with what docs/install.md sends. The operator may have lost the list, or have
    installed before there was one, and a recovery ignores the backups of an unlisted machine."""
    app = os.environ.get("APP")
    usual = (
        [Delivery(app, "trex", "listener"), Delivery(app, "trex-backup", "backup")] if app else []
    )
    issued = [each for each in usual if exists(files.CREDENTIALS / each.name)]
    files.write(PATH, _HEADING + "".join(map(_line, issued)))


def _parse(line: str) -> Delivery | None:
    try:
        words = shlex.split(line, comments=True)
        return Delivery(*words) if words else None
    except (ValueError, TypeError):
        raise RepairError(f"{PATH} has a line that is not HOST USER NAME: {line!r}") from None


def read() -> list[Delivery]:
    """The list. A later line replaces an earlier one for the same host and credentials."""
    if not exists(PATH):
        _create()
    parsed = filter(None, map(_parse, PATH.read_text(encoding="utf-8-sig").splitlines()))
    return list({(each.host, each.name): each for each in parsed}.values())


def record(delivery: Delivery) -> None:
    """Add to the list. Several ``send`` commands may do this concurrently."""
    with (files.HOME / ".machines.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if delivery not in read() and not VOTER_NAME.fullmatch(delivery.name):
            files.write(PATH, f"{PATH.read_text(encoding='utf-8-sig').rstrip()}\n{_line(delivery)}")


def deliverable(deliveries: Sequence[Delivery] | None = None) -> list[Delivery]:
    """``deliveries``, by default the list, without credentials that no longer exist or are revoked.
    The directory of a revoked certificate still receives the current keys."""
    states = trex.certificate_states()
    wanted = read() if deliveries is None else deliveries
    return [each for each in wanted if states.get(each.name, "revoked") != "revoked"]


def review(voters: Collection[Voter], deliveries: Sequence[Delivery], *, asks: bool) -> None:
    """Show who is about to get credentials. If ``asks`` is set, let the operator take machines off
    the list."""
    rows = [*map(Delivery.of, voters), *deliveries]
    say("These machines will get credentials:")
    for host in dict.fromkeys(each.host for each in rows):
        say(f"  {host}: {', '.join(each.name for each in rows if each.host == host)}")
    if not asks:
        return
    print("Press Enter to continue, or name the machines that are stolen or gone: ", end="")
    sys.stdout.flush()
    if not (answer := sys.stdin.readline()):
        raise RepairError(
            "Nobody answered, so nothing was sent. Delete the lines of stolen machines from "
            f"{PATH}, and repeat the command with --yes."
        )
    left_out = set(answer.replace(",", " ").split()) - {"y", "yes"}
    if unknown := sorted(left_out - {each.host for each in rows}):
        raise RepairError(f"{unknown[0]!r} is not one of these machines. Nothing was sent.")
    _forget(left_out)
    if lost := [each for each in voters if each.host in left_out]:
        raise RepairError(
            f"{lost[0].host} has a voter, so it cannot be left out. Nothing was sent. First run "
            f"`remove_voters {' '.join(str(each.id) for each in lost)}`, even if that leaves fewer "
            f"than three voters. In a recovery, add {lost[0].id}=HOST to the command instead."
        )


def _forget(hosts: set[str]) -> None:
    if hosts:
        lines = PATH.read_text(encoding="utf-8-sig").splitlines()
        marked = (
            f"# left out: {line}" if (each := _parse(line)) and each.host in hosts else line
            for line in lines
        )
        files.write(PATH, "\n".join(marked) + "\n")
    if os.environ.get("APP") in hosts:
        to_do("Set APP in ~/trex/settings.sh to another machine, and set up its hourly backups.")


def unrecorded() -> list[str]:
    """The names of the credentials for which the list has no machine."""
    known = {"admin", *(each.name for each in read())}
    names = sorted(path.name for path in files.CREDENTIALS.iterdir() if is_dir(path))
    return [name for name in names if name not in known and not VOTER_NAME.fullmatch(name)]
