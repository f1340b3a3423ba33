"""``trex service``: dump a service's state as JSON, make a seed from a dump, try new code."""

from __future__ import annotations

import gc
import io
import sys
from contextlib import redirect_stdout
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from trex_paxos.cli.common import (
    BROKEN,
    NO_QUORUM,
    REFUSED,
    USAGE,
    Call,
    end,
    on_cluster,
    output,
    reader_may_leave,
    reports_errors,
    say,
)
from trex_paxos.service.cli.groups import read_groups
lazy from trex_paxos.runtime.system.paths import exists, is_file

if TYPE_CHECKING:
    from trex_paxos.core.seed import Seed
    from trex_paxos.service.calls.origin import StoredCommand
    from trex_paxos.service.cli.rehearsal import Rehearsed

service_app = typer.Typer(
    help="Export or load the state of a replicated Python class, or test a new version of it.",
    no_args_is_help=True,
)

ROUNDS_MAX: Final = 4
"""How many times a dump asks all groups, if buckets move between the groups' answers."""


@service_app.command()
@on_cluster(deadline=30.0, groups=True, cluster_wins=True)
def dump(
    call: Call,
    attribute: Annotated[
        str | None, typer.Argument(metavar="[ATTRIBUTE]", help="Print only this attribute.")
    ] = None,
    backups: Annotated[
        list[Path] | None,
        typer.Option(
            "--from",
            envvar="TREX_SERVICE_DUMP_FROM",
            metavar="FILE",
            dir_okay=False,
            help="Read this backup or seed instead of a running cluster. If sharded, give one for "
            "each group. `-`: standard input.",
        ),
    ] = None,
) -> None:
    """Print the state of a service as JSON, with every write that was acknowledged before.

    A dump needs the role admin, and no class. With --group, or with TREX_GROUP and no other cluster
    file, all groups of a sharded service are shown as one state.
    """
    from trex_paxos.admin.backup import read_seeds
    from trex_paxos.core.metadata.state import StateError
    from trex_paxos.service.dumps.dumping import DumpError, SavedService, ServiceDump

    found = ServiceDump()
    try:
        for _ in range(1 if backups else ROUNDS_MAX):
            seeds = (read_seeds([it]).newest for it in backups) if backups else _taken(call)
            missing = found.add(list(map(SavedService, seeds)))
            del seeds
            if not missing:
                break
        else:
            end(
                REFUSED if backups else NO_QUORUM,
                f"{len(missing)} of the 256 buckets, such as {missing[0]}, are in none of these "
                "groups, or may have left them. Name every group. Backups must be from the same "
                "side of each move. `trex shards` shows where the buckets are",
            )
        if isinstance(sys.stdout, io.TextIOWrapper):  # JSON is UTF-8 in any locale
            sys.stdout.reconfigure(encoding="utf-8")
        with output():
            sys.stdout.writelines(found.text(attribute))
    except DumpError as error:
        end(REFUSED, str(error))
    except StateError as error:
        end(BROKEN, f"the snapshot is damaged: {error}")


def _taken(call: Call, what: str = "a dump") -> list[Seed]:
    """Take a new backup of the cluster, or of each group of a sharded service.

    ``what`` names the purpose in error messages.
    """
    import asyncio

    from trex_paxos.admin import backup
    from trex_paxos.client.driver.driver import grant_held_by
    from trex_paxos.core.machine import SERVICE_PREFIX
    from trex_paxos.core.request_errors import TrexError, Unauthorized
    from trex_paxos.core.seed import decode_seed
    from trex_paxos.runtime.identity.credentials import Credentials
    from trex_paxos.service.shards.groups import open_groups

    files, seeds = read_groups(call), []

    async def take() -> None:
        async with open_groups(files, SERVICE_PREFIX, call.deadline_s) as groups:
            for file, group in zip(files, groups, strict=True):
                if (grant := grant_held_by(group.driver)).role != "admin":
                    raise Unauthorized(
                        f"{file.name}: {grant.name!r} has the role {grant.role}, and {what} needs "
                        "the role admin. Name an admin's folder with --credentials"
                    )
                credentials = Credentials(file.credentials, file.cluster.cluster_id_bytes)
                try:
                    data = await backup.take(group.driver, credentials, 0, call.deadline_s)
                except TrexError as error:
                    raise group.named(error) from error
                seeds.append(decode_seed(file.name, data))

    asyncio.run(take())
    return seeds


@service_app.command()
@reports_errors
def load(
    file: Annotated[
        Path,
        typer.Argument(metavar="FILE", dir_okay=False, help="A whole dump. `-`: standard input."),
    ],
    service: Annotated[
        str,
        typer.Option(
            "--service",
            envvar="TREX_SERVICE_LOAD_SERVICE",
            metavar="MODULE:CLASS",
            help="The class that the new cluster will run.",
        ),
    ],
    seed: Annotated[
        Path,
        typer.Option(
            "--out",
            envvar="TREX_SERVICE_LOAD_OUT",
            metavar="SEED",
            dir_okay=False,
            help="A new file. `-`: standard output.",
        ),
    ],
    metadata_of: Annotated[
        int | None,
        typer.Option(
            envvar="TREX_SERVICE_LOAD_METADATA_OF",
            metavar="N",
            min=1,
            help="If several groups of a sharded service have keys or members: keep only those of "
            "the Nth.",
        ),
    ] = None,
) -> None:
    """Check a dump against a class, and write a seed for `trex init --seed`. Needs no cluster.

    For a sharded class, the seed is one group with all buckets, and dicts are spread by their keys.

    Exit code 1: the file has faults. Each is printed with its path, and nothing is written.
    """
    from trex_paxos.runtime.system import files
    from trex_paxos.runtime.system.durable import write_whole
    from trex_paxos.service import ServiceError
    from trex_paxos.service.definition.service import load_service
    from trex_paxos.service.dumps.checking import parsed
    from trex_paxos.service.dumps.dumping import DumpError
    from trex_paxos.service.dumps.loading import seed_of
    from trex_paxos.voters.recovery.seed_file import SEED_BYTES_MAX

    name, out = files.input_name(file), files.output_name(seed)
    if is_file(seed) and not files.is_standard_output(seed):
        end(REFUSED, f"{out} exists and is not overwritten. Choose another name")
    gc.disable()  # each collection would search all objects, and none is garbage
    try:
        cls = load_service(service)
        chunks = seed_of(parsed(files.read_file(file, SEED_BYTES_MAX)), cls, metadata_of)
    except ServiceError as error:
        end(REFUSED, str(error))
    except OSError as error:
        end(BROKEN, f"{name} cannot be read: {error.strerror}")
    except (DumpError, RecursionError) as error:
        for line in error.args if isinstance(error, DumpError) else ["it is nested too deeply"]:
            say(f"{name}: {line}")
        end(REFUSED, f"{out} was not written")
    finally:
        gc.enable()
    try:
        files.write_file(seed, chunks, write_whole)
    except OSError as error:
        end(BROKEN, f"{out} cannot be written: {error.strerror}")
    say(f"Wrote {out}. Make a new cluster from it: trex init DIR --seed {seed}")
    say("It lacks all writes after the dump. If clients still wrote, stop them and dump again")


@service_app.command()
@on_cluster(deadline=30.0, groups=True, cluster_wins=True)
def rehearse(
    call: Call,
    service: Annotated[str, typer.Argument(metavar="MODULE:CLASS", help="The new class.")],
    backups: Annotated[
        list[Path] | None,
        typer.Option(
            "--from",
            envvar="TREX_SERVICE_REHEARSE_FROM",
            metavar="FILE",
            dir_okay=False,
            help="Read this backup or salvaged file instead of a running cluster. If sharded, "
            "give one for each group. `-`: standard input.",
        ),
    ] = None,
    outs: Annotated[
        list[Path] | None,
        typer.Option(
            "--out",
            envvar="TREX_SERVICE_REHEARSE_OUT",
            metavar="FILE",
            dir_okay=False,
            help="Save the state as the new code would write it, to rehearse a rollback. Give a "
            "new file, or one for each group if sharded.",
        ),
    ] = None,
    is_after_stop: Annotated[
        bool,
        typer.Option(
            "--after-stop",
            envvar="TREX_SERVICE_REHEARSE_AFTER_STOP",
            help="You will stop all voters before you start any with the new code.",
        ),
    ] = False,
    requires_unchanged: Annotated[
        bool,
        typer.Option(
            "--require-unchanged",
            envvar="TREX_SERVICE_REHEARSE_REQUIRE_UNCHANGED",
            help="Also exit with 1 if the code or a stored constant has changed, or if TRex "
            "cannot tell.",
        ),
    ] = False,
) -> None:
    """Say whether this class, with this Python and these libraries, would start on the state.

    The rehearsal restores the state in this process, runs the migration hook, and verifies the next
    snapshot. It lists the edited code, and what would be added, changed or lost. Nothing is
    changed. Reading from a cluster needs the role admin.

    Exit code 1: a voter would not start, would keep an outdated attribute, or could not run
    beside those with the old code.
    """
    import msgspec

    from trex_paxos.cli.tables import show_json
    from trex_paxos.service.cli.rehearsal_view import show_rehearsal

    with redirect_stdout(sys.stderr):  # the user's code may print
        found = _rehearsed(call, service, backups or [], outs or [])
    with reader_may_leave():
        if call.as_json:
            show_json(msgspec.to_builtins(found))
        else:
            show_rehearsal(service, found, is_after_stop=is_after_stop)
    if found.outdated or not found.starts or (found.calls and not is_after_stop):
        raise typer.Exit(REFUSED)
    if requires_unchanged and found.verdict != "unchanged":
        raise typer.Exit(REFUSED)


def _rehearsed(call: Call, service: str, backups: list[Path], outs: list[Path]) -> Rehearsed:
    from trex_paxos.admin.backup import read_seeds
    from trex_paxos.runtime.system import files
    from trex_paxos.runtime.system.durable import write_whole
    from trex_paxos.service import ServiceError
    from trex_paxos.service.cli.rehearsal import Rehearsal, Rehearsed, names_commands
    from trex_paxos.service.definition.service import load_service

    if outs and len(outs) != len(backups or read_groups(call)):
        end(USAGE, "give one --out for each group, in the same order")
    for out in outs:
        if exists(out) or files.is_standard_output(out):
            end(USAGE, f"--out needs a new file, and {out} is none. Choose another name")
    try:
        rehearsal = Rehearsal(load_service(service))
        seeds = [read_seeds([it]).newest for it in backups] or _taken(call, "a rehearsal")
        is_named = bool(backups) or all(map(names_commands, seeds))
        commands = {} if is_named else _commands_of(call)
        written = [rehearsal.add(seed, commands.get(seed.name)) for seed in seeds]
    except ServiceError as error:
        return Rehearsed(faults=[str(error)])
    found = rehearsal.result()
    for out, data in zip(outs, written, strict=False) if found.starts else ():
        try:
            files.write_file(out, [data], write_whole)
        except OSError as error:
            end(BROKEN, f"{out} cannot be written: {error.strerror}")
    if backups:
        found.unchecked.append(
            "A backup cannot show what has happened since, such as a raise of the service level. "
            "Rehearse against the cluster before you deploy"
        )
    return found


def _commands_of(call: Call) -> dict[str, dict[str, StoredCommand]]:
    """The signatures of the service's commands in each group (cluster), by the group's name."""
    import asyncio

    from trex_paxos.core.machine import SERVICE_PREFIX
    from trex_paxos.core.metadata.calls import MethodSummary, ServiceDescribe, encode_request
    from trex_paxos.service.calls.origin import StoredCommand
    from trex_paxos.service.shards.groups import open_groups

    found = {}

    async def ask() -> None:
        async with open_groups(read_groups(call), SERVICE_PREFIX, call.deadline_s) as groups:
            for group in groups:
                reply = await group.driver.query(encode_request(ServiceDescribe()))
                found[group.name] = {
                    method.name: StoredCommand(method.level, method.parameters)
                    for method in group.value_in(reply, list[MethodSummary])
                    if method.is_command
                }

    asyncio.run(ask())
    return found
