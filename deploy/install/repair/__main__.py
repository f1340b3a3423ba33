"""The command line. Each function of functions.sh passes its own name as the first argument."""

from __future__ import annotations

import argparse
import os
import re
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

from repair import (
    backups,
    console,
    files,
    keys,
    machines,
    recovery,
    sending,
    uploads,
    voters,
)
from repair.console import RepairError, say
from trex_paxos.core.cluster import ConfigError

INTERRUPTED: Final = 130
_SENDING: Final[dict[str, Callable[[machines.Delivery], None]]] = {
    "send": uploads.send,
    "send_credentials": uploads.send_credentials,
}
_MOVE: Final = re.compile(r"(\d+)=(.*)", re.DOTALL)


def _host(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9_:][A-Za-z0-9_.:-]*", text) or text.isdecimal():
        raise argparse.ArgumentTypeError(f"{text!r} is not a host name or an IP address")
    return text


def _parser(name: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=name, allow_abbrev=False)
    add = parser.add_argument
    moves = "ID=HOST gives a voter a new machine"
    match name:
        case "replace_voter":
            parser.description = "Give a voter an empty journal, on its own machine or on HOST."
            add("id", metavar="ID", type=int)
            add("host", metavar="HOST", type=_host, nargs="?")
        case "add_voters":
            parser.description = "Install a new voter on each HOST, and add it to the cluster."
            add("hosts", metavar="HOST", type=_host, nargs="+")
        case "remove_voters":
            parser.description = "Remove voters from the cluster, and then stop them."
            add("ids", metavar="ID", type=int, nargs="+")
        case "rotate_keys":
            parser.description = "Replace the voter key and the stream key."
        case "send_all":
            parser.description = "Copy the cluster file and the credentials to every machine."
        case "fetch_backup":
            parser.description = "Copy an hourly backup from $APP to ~/trex/fetched.backup."
            add("name", metavar="NAME", nargs="?", help="its file name (default: the newest)")
        case "restore_backup":
            parser.description = "Recover a cluster that has lost its data, with a backup."
            add("file", metavar="FILE", type=Path)
            add("words", metavar="ID=HOST", nargs="*", default=[], help=moves)
        case "recover_majority":
            parser.description = "Recover a cluster that has lost its majority."
            more = f"{moves}, and FILE is a further backup, snapshot or salvaged file"
            add("words", metavar="ID=HOST|FILE", nargs="*", help=more)
        case "switch_over":
            parser.description = "Move machines to a new cluster from `trex init --like --seed`."
            add("hosts", metavar="HOST", type=_host, nargs="+")
            add("--from", dest="old", metavar="DIR", type=Path, help="the old cluster's directory")
        case "send" | "send_credentials":
            what = "the cluster file and " if name == "send" else ""
            parser.description = f"Copy {what}the credentials NAME, which only USER may read."
            add("host", metavar="HOST")
            add("user", metavar="USER")
            add("name", metavar="NAME")
            return parser
        case _:
            parser.error("there is no such command")
    if name in ("restore_backup", "recover_majority"):
        add("--accept-loss", action="store_true", help="do not ask before losing writes")
        add("--after-slot", metavar="N", type=int, default=0, help="as for trex-voter recover")
    add("--yes", action="store_true", help="do not ask which machines to leave out")
    return parser


def _request(parser: argparse.ArgumentParser, given: argparse.Namespace) -> recovery.Request:
    is_restore = parser.prog == "restore_backup"
    seeds: list[Path] = [given.file] if is_restore else []
    moves: dict[int, str] = {}
    for word in given.words:
        if (move := _MOVE.fullmatch(word)) is None:
            if is_restore:
                parser.error(f"{word!r} is not ID=HOST. Only one backup can be restored")
            seeds.append(Path(word))
        elif int(move[1]) in moves:
            parser.error(f"voter {move[1]} is named twice")
        else:
            try:
                moves[int(move[1])] = _host(move[2])
            except argparse.ArgumentTypeError as error:
                parser.error(str(error))
    # Whoever restores a backup without a question has accepted the loss of later writes.
    accepts_loss = given.accept_loss or (is_restore and given.yes)
    return recovery.Request(seeds, moves, not given.yes, accepts_loss, given.after_slot)


def _run(name: str, given: argparse.Namespace) -> None:
    asks = not given.yes
    match name:
        case "replace_voter":
            voters.replace_voter(given.id, given.host, asks=asks)
        case "add_voters":
            voters.add_voters(given.hosts, asks=asks)
        case "remove_voters":
            voters.remove_voters(given.ids, asks=asks)
        case "rotate_keys":
            keys.rotate_keys(asks=asks)
        case "send_all":
            sending.send_all(asks=asks)
        case "fetch_backup":
            backups.fetch_backup(given.name)
        case "switch_over":
            sending.switch_over(given.hosts, given.old)
        case _:
            recovery.recover(given.request)


def main(name: str, *words: str) -> int:
    """Run a command, and return its exit code."""
    parser = _parser(name)
    given = parser.parse_intermixed_args(words)
    if name in ("restore_backup", "recover_majority"):
        given.request = _request(parser, given)
    os.umask(0o077)  # backups and seeds hold all of the cluster's data
    code = 0
    try:
        if name in _SENDING:  # these take no lock, so that several can run concurrently
            _SENDING[name](machines.Delivery(given.host, given.user, given.name))
            return 0
        files.lock()
        files.refuse_old_plan()
        _run(name, given)
    except (RepairError, ConfigError, OSError) as error:
        say(f"\n{name}: {error}", sys.stderr)
        code = 1
    except KeyboardInterrupt:
        say(f"\n{name} was interrupted. Repeat the command to finish the job.", sys.stderr)
        code = INTERRUPTED
    if console.tasks:
        say("\n".join(["\nStill to do:", *(f"- {task}" for task in console.tasks)]))
    elif not code:
        say("\nNothing is left to do.")
    return code


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
