"""Commands for the whole cluster: ``trex init``, ``status``, ``doctor`` and ``leader``."""

from __future__ import annotations

import functools
import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Annotated, Final, Literal

import typer
lazy import anyio
lazy from msgspec.structs import replace
lazy from rich.console import Console
lazy from rich.live import Live

from trex_paxos.cli.common import (
    BROKEN,
    DEADLINE,
    NO_QUORUM,
    REFUSED,
    USAGE,
    Call,
    Rows,
    end,
    for_each_group,
    on_cluster,
    reader_may_leave,
    reports_errors,
    say,
)
from trex_paxos.cli.hangup import outlast_hangup_without_terminal
from trex_paxos.runtime.processes.replay_options import AcceptEditedCommands, AcceptNewResults
lazy from trex_paxos.admin import backup, successor
lazy from trex_paxos.admin.authority import AUTHORITY_FOLDER
lazy from trex_paxos.admin.cluster_init import format_voters, init_cluster
lazy from trex_paxos.admin.successor import (
    OldCluster,
    Witness,
    highest_slot,
    init_like,
    outside,
    rules_in,
    witness_of,
)
lazy from trex_paxos.cli import tables
lazy from trex_paxos.client import Client
lazy from trex_paxos.client.driver.driver import Driver
lazy from trex_paxos.core.cluster import ClusterConfig, ConfigError
lazy from trex_paxos.core.credentials import FOLDER
lazy from trex_paxos.core.machine import OWN_MACHINE, SERVICE_PREFIX, Machine, TooOld
lazy from trex_paxos.core.metadata.state import StateError
lazy from trex_paxos.core.request_errors import TrexError, Unauthorized, Unavailable
lazy from trex_paxos.core.seed import AFTER_SLOT_MAX, slot_of_clock
lazy from trex_paxos.core.wire.messages import Status
lazy from trex_paxos.health.evidence.evidence import Evidence
lazy from trex_paxos.health.gather import own_pauses
lazy from trex_paxos.health.gather.probes import gather
lazy from trex_paxos.health.gather.replies import evidence_of, raise_if_untrusted, unseated_voters
lazy from trex_paxos.health.gather.revoked import read_revoked, revoked_voters
lazy from trex_paxos.health.gather.ring_probe import VerdictReader
lazy from trex_paxos.health.judge.certificates import how_to_confirm
lazy from trex_paxos.health.judge.recovery import two_clusters
lazy from trex_paxos.health.show import doctor as checks
lazy from trex_paxos.health.show import status_report
lazy from trex_paxos.runtime.identity.cluster_file import ADMIN, reading_credentials
lazy from trex_paxos.runtime.identity.credentials import Credentials
lazy from trex_paxos.runtime.net.connecting import unknown_name
lazy from trex_paxos.runtime.net.resolver import until_known
lazy from trex_paxos.voters.config import LIFE_FILE, CommandsEditedError, ResultsDifferError
lazy from trex_paxos.voters.recovery.restore import (
    Judge,
    encode_life,
    first_life,
    machine_name,
    read_life,
)
lazy from trex_paxos.voters.recovery.user_code import machine_named
lazy from trex_paxos.voters.storage.segments import JournalError

app = typer.Typer()

STATUS_S: Final = 1.0
"""Seconds that a voter may take to answer a status request, once a majority has answered. With a
longer ``--deadline`` than the default, this time grows in proportion.
"""
OLD_S: Final = 2.0
"""Seconds that `trex init --like` waits for the voters of the old cluster."""


leader_app = typer.Typer(help="Show the leader, or transfer leadership to another voter.")


async def ask_statuses(driver: Driver, deadline_s: float) -> dict[int, Status | Unavailable]:
    """The status of each voter. A silent minority is not awaited for the whole deadline, which
    begins when the name server has answered."""
    enough_s = STATUS_S * max(1.0, deadline_s / DEADLINE)
    hosts = {voter.host for voter in driver.cluster.voters}
    await until_known(hosts)
    found = await driver.statuses(deadline_s, enough_s)
    # The answers may name voters that the cluster file lacks.
    new_hosts = {voter.host for voter in driver.cluster.voters} - hosts
    if any(map(unknown_name, new_hosts)):
        await until_known(new_hosts)
        found = await driver.statuses(deadline_s, enough_s)
    return found


@app.command()
@reports_errors
def init(
    context: typer.Context,
    directory: Annotated[Path, typer.Argument(metavar="DIR")],
    voters: Annotated[
        int, typer.Option("--voters", envvar="TREX_VOTERS", help="1, 3, 5 or 7.")
    ] = 5,
    host: Annotated[
        list[str] | None,
        typer.Option(
            "--host", envvar="TREX_HOST", help=(
                "Host name or address of the voters. Pass it once for all of them, or once for "
                "each."
            )
        ),
    ] = None,
    listen_host: Annotated[
        str,
        typer.Option(
            "--listen-host", envvar="TREX_INIT_LISTEN_HOST", show_default=False,
            help="The address on which each voter listens, such as 0.0.0.0 for all interfaces "
            "(default: the address of its --host).",
        ),
    ] = "",
    data_dir: Annotated[
        Path | None,
        typer.Option(
            "--data-dir", envvar="TREX_INIT_DATA_DIR", readable=False,
            help="The folder for data on each voter's machine; for systemd, /var/lib/trex "
            "(default: beside the cluster file).",
        ),
    ] = None,
    base_port: Annotated[
        int | None,
        typer.Option(
            "--base-port", envvar="TREX_BASE_PORT", min=1, max=65535,
            help="First of the ports used (default: free ports on loopback, otherwise 7400).",
        ),
    ] = None,
    name: Annotated[
        str, typer.Option("--name", envvar="TREX_NAME", help="Display name of the cluster.")
    ] = "trex",
    stream: Annotated[
        Literal["auto", "multicast", "unicast"] | None,
        typer.Option(
            "--stream", envvar="TREX_STREAM",
            help="How listeners get the stream: multicast (UDP), unicast (TCP), or auto (default), "
            "which uses unicast while multicast does not arrive.",
        ),
    ] = None,
    format_: Annotated[
        bool,
        typer.Option(
            "--format", envvar="TREX_INIT_FORMAT", help=(
                "Also format (initialize) the voters' journals."
            )
        ),
    ] = False,
    seed: Annotated[
        list[Path] | None,
        typer.Option(
            "--seed", envvar="TREX_INIT_SEED", dir_okay=False,
            help="Start with the data in this backup. To use files from `trex-voter salvage`, "
            "repeat the option.",
        ),
    ] = None,
    like: Annotated[
        Path | None,
        typer.Option(
            "--like", envvar="TREX_INIT_LIKE", metavar="OLD",
            help="Copy the addresses and settings of the cluster in this directory, and reissue "
            "its certificates, except revoked ones.",
        ),
    ] = None,
    after_slot: Annotated[
        int,
        typer.Option(
            "--after-slot", envvar="TREX_INIT_AFTER_SLOT", min=0,
            help="With --seed: continue above this slot. If the data has been restored within the "
            "last hour, pass the highest slot that you know of, so that no fencing token repeats.",
        ),
    ] = 0,
    accept_loss: Annotated[
        bool,
        typer.Option(
            "--accept-loss", envvar="TREX_INIT_ACCEPT_LOSS",
            help="Do not ask for confirmation if the --seed files may be missing acknowledged "
            "writes.",
        ),
    ] = False,
    service: Annotated[
        str | None,
        typer.Option(
            "--service", envvar="TREX_INIT_SERVICE", metavar="MODULE:CLASS",
            help="When restoring a service from salvaged files: its class, which is needed to "
            "apply the calls that are not in a snapshot yet. Not needed for a backup.",
        ),
    ] = None,
    machine: Annotated[
        str | None,
        typer.Option(
            "--machine", envvar="TREX_INIT_MACHINE", metavar="MODULE:CLASS",
            help="Like --service, but for a `Machine` of your own: a class or function that "
            "creates the machine when called without arguments.",
        ),
    ] = None,
    accept_new_results: AcceptNewResults = False,
    accept_edited_commands: AcceptEditedCommands = False,
) -> None:  # fmt: skip
    """Create the configuration file (DIR/cluster.toml) and certificates for a new cluster.
    With --seed, the cluster starts with the data of an old one. With --like, the cluster has the
    old one's addresses, and certificates with the same names and rights.

    --like takes the list of voters from the backup, or from the old cluster if that is still
    running and has a newer list. If you added or removed voters after the backup, check the voters
    in the new cluster file.

    --like reissues each valid certificate. If several share a name, it reissues only the one in the
    old `credentials` directory. If none is there, it prefers the one with fewer permissions.
    Revoked and expired certificates are not reissued, but `admin` and the voters always get new
    ones.

    --like reads recent revocations from the `authority` directory. It can miss a revocation that
    you made after the backup on a machine without that directory. If it reissues a revoked
    certificate, do not hand it out.
    """
    if not name.isprintable() or not name or any(each in name for each in '"\\'):
        end(USAGE, "--name must have printable characters only, and no quotes or backslashes")
    if after_slot and not seed:
        end(USAGE, "--after-slot is for a restore. Name the backup with --seed")
    if service and machine:
        end(USAGE, "give --service or --machine, not both")
    if (service or machine) and not seed:
        end(
            USAGE,
            "--service and --machine are for a restore with --seed. For a new cluster, choose the "
            "state machine when you start its voters: `trex-voter run --service MODULE:CLASS`",
        )
    sources = {each: context.get_parameter_source(each) for each in context.params}
    typed = {each for each, source in sources.items() if source and source.name == "COMMANDLINE"}
    from_old_file = {"voters", "host", "listen_host", "data_dir", "base_port", "stream"}
    if like and (clash := sorted(typed & from_old_file)):
        end(
            USAGE,
            f"--like takes addresses and settings from the old cluster file. Omit "
            f"--{clash[0].replace('_', '-')}, or change a copy of that file",
        )
    old = successor.read_old(like) if like else None
    running = anyio.run(_ask_old, old) if old else []
    life, runs = None, ""
    witnesses: list[Witness] = []
    if seed:
        given = machine_named(service, machine)
        life, runs, witnesses = _seed_encoder(
            seed,
            after_slot,
            accept_loss,
            given,
            old,
            running,
            judge=lambda check: check.require_accepted(
                new_results=accept_new_results, edited_commands=accept_edited_commands
            ),
        )
    if old is None:
        path, config = init_cluster(
            directory, voters, host or [], base_port, name, life, stream,
            data=data_dir, listen_host=listen_host,
        )  # fmt: skip
    else:
        renamed = name if "name" in typed else None
        path, config = _init_like(directory, old, witnesses, running, renamed, life, format_)
    print(path)
    typer.echo(
        f"Certificates and keys are in {path.parent / FOLDER}, with one directory for each "
        "certificate. Copy each directory to its machine and keep it secret. Keep "
        f"{path.parent / AUTHORITY_FOLDER} offline: it can issue new credentials, and no running "
        "process needs it.",
        err=True,
    )
    if format_:
        try:
            format_voters(
                path, config, read_life(path.parent / LIFE_FILE, config) if seed else None
            )
        except (JournalError, OSError) as error:
            end(BROKEN, str(error))
    begin = f" --seed {path.parent / LIFE_FILE}" if seed else ""
    steps = [] if format_ else [f"trex-voter format --config {path} --id N{begin} --new-cluster"]
    steps += [_start_step(path, runs, service), f"trex status --config {path}"]
    typer.echo("Next, for each voter N:", err=True)
    for step in steps:
        typer.echo(f"  {step}", err=True)


def _init_like(
    directory: Path,
    old: OldCluster,
    witnesses: list[Witness],
    running: list[Witness],
    name: str | None,
    life: Callable[[ClusterConfig], Iterable[bytes]] | None,
    format_: bool,
) -> tuple[Path, ClusterConfig]:
    """Make a cluster like ``old``, and print what to copy where. Returns the path and the content
    of the new cluster file. ``witnesses`` (from the seeds) and ``running`` (from the old voters)
    tell the old cluster's voters and revoked certificates. ``life`` encodes the initial data (None:
    the cluster is empty). ``format_`` says that the caller will format the voters: the command then
    exits if the old cluster keeps data outside ``directory``."""
    if format_ and (places := outside(directory, old.config)):
        end(
            REFUSED,
            f"The old cluster keeps data in {places[0]}, which --format would write to. Omit it, "
            "move the old data away, and use `trex-voter format --new-cluster`",
        )
    made = init_like(directory, old, [*witnesses, *running], name, life)
    say(f"Every voter, listener and client needs {made.path}, and its own folder:")
    for line in made.copies:
        say(f"  {line}")
    for note in made.notes:
        say(f"{note}.")
    if life is None:
        say("The new cluster is empty. To restore data, make it with --seed FILE instead.")
    if running:
        say("The old cluster still answers. Stop its voters before the new ones take their ports.")
    return made.path, made.config


async def _ask_old(old: OldCluster) -> list[Witness]:
    """Ask the old cluster for its voters, revoked certificates and highest slot. Returns [] if no
    voter answers."""
    folder, revoked = old.base / FOLDER / ADMIN, None
    try:
        driver = Driver(old.config, folder)
        await until_known(voter.host for voter in old.config.voters)
        found = await driver.statuses(OLD_S)
    except TrexError, ConfigError:
        return []
    slots = [each.fixed for each in found.values() if not isinstance(each, Unavailable)]
    if not slots:
        return []
    with suppress(TrexError, ConfigError):
        revoked = await read_revoked(driver.cluster, folder, found)
    return [Witness("the old cluster", driver.eras, revoked, max(slots))]


def _start_step(path: Path, machine: str, service: str | None) -> str:
    """The instruction for starting voter N of a cluster whose state machine is ``machine``.
    ``path`` is the cluster file, and ``service`` the MODULE:CLASS of the user's service, if known.
    """
    if machine == OWN_MACHINE:
        return f"start your program, which calls open_voter({str(path)!r}, N, machine=...)"
    run = f"trex-voter run --config {path} --id N"
    if not machine.startswith(SERVICE_PREFIX):
        return run
    name = machine.removeprefix(SERVICE_PREFIX)
    return f"{run} --service {service or 'MODULE:' + (name if name.isidentifier() else 'CLASS')}"


def _seed_encoder(
    files: list[Path],
    after_slot: int,
    accept_loss: bool,
    machine: Machine | None,
    old: OldCluster | None,
    running: list[Witness],
    *,
    judge: Judge,
) -> tuple[Callable[[ClusterConfig], Iterable[bytes]], str, list[Witness]]:
    """Read the backups or salvaged ``files``. Returns a function that encodes the new cluster's
    initial data, the name of the state machine, and the voters and revoked certificates of ``old``
    according to the files. Asks the user for confirmation if writes may be lost, unless
    ``accept_loss`` is set. The new cluster starts above ``after_slot``, the clock's slot, and every
    slot that the files of ``old`` or its ``running`` voters show.
    Exits if the data cannot be restored.
    """
    if after_slot > AFTER_SLOT_MAX:
        end(USAGE, f"--after-slot is too high. The limit is {AFTER_SLOT_MAX}")
    merged = backup.read_seeds(files).after(after_slot).at(slot_of_clock(time.time()))
    if old is not None:
        merged = merged.after(highest_slot(old, running, lambda text: say(f"Warning: {text}")))

    @contextmanager
    def refusing() -> Iterator[None]:
        try:
            yield
        except ResultsDifferError as error:
            end(
                REFUSED,
                f"This code produces different results from the original run: {error.differences}. "
                "Nothing was written. Use the code that the voters ran, or add "
                "--accept-new-results",
            )
        except CommandsEditedError as error:
            end(
                REFUSED,
                f"Logged calls would be replayed with edited code: {error.edited}. Nothing was "
                "written. Use the code that the voters ran, or add --accept-edited-commands",
            )
        except Exception as error:  # noqa: BLE001 - whatever a user's code raises
            why = str(error) if isinstance(error, TooOld | ValueError) else repr(error)
            if isinstance(error, TooOld | StateError) and machine is None and not merged.machine:
                why += backup.IF_OWN
            end(REFUSED, f"{merged.newest.name} cannot be restored: {why}")

    def encode(cluster: ClusterConfig) -> Iterator[bytes]:
        with refusing():
            yield from encode_life(replica, merged.first_slot, cluster)

    with refusing():
        replica = first_life(merged, machine, lambda text: say(f"Warning: {text}"), judge)
        witnesses = [] if old is None else [witness_of(replica)]
        rules = rules_in(replica)
    if old is not None and merged.newest.tail.cluster_id not in (b"", old.config.cluster_id_bytes):
        say(f"The data comes from a different cluster than the one in {old.base}.")
        witnesses = []
    typer.echo(backup.in_words(merged), err=True)
    typer.echo(backup.slots_in_words(merged), err=True)
    for rule in rules:
        say(f"The rule {rule!r} is off in the new cluster. {how_to_confirm(rule)}")
    if not (merged.is_backup or merged.is_whole or accept_loss):
        _confirm_loss()
    return encode, machine_name(replica), witnesses


def _confirm_loss() -> None:
    if not sys.stdin.isatty():
        end(
            REFUSED,
            "Nothing was written. To continue without a confirmation prompt, add --accept-loss",
        )
    typer.echo("Type LOST to continue: ", nl=False, err=True)
    if sys.stdin.readline().strip() != "LOST":
        end(REFUSED, "Nothing was written")


@app.command()
@on_cluster(config_first=True, groups=True, cluster_wins=True)
def status(
    call: Call,
    watch: Annotated[
        bool, typer.Option("--watch", "-w", envvar="TREX_WATCH", help="Repeat until Ctrl-C.")
    ] = False,
    interval: Annotated[
        float,
        typer.Option(
            "--interval", envvar="TREX_INTERVAL", min=0.05, help="Seconds between updates."
        ),
    ] = 0.5,
    count: Annotated[
        int,
        typer.Option(
            "--count", envvar="TREX_COUNT", min=0, help="Stop after this many updates (0: never)."
        ),
    ] = 0,
) -> None:
    """Show the cluster's health, its leader, and which voters are safe to stop.

    Exit code 0: writes succeed; 1: your certificate was revoked; 3: voters from before a recovery
    serve as a second cluster; 4: otherwise, writes fail or the leader does not answer. The exit
    code covers only the voters. That of `trex doctor` also covers the rings.

    If credentials/admin does not exist, the credentials of this machine's voter or listener are
    used.

    With --group, or with TREX_GROUP and no other cluster file, the command covers each group of a
    sharded service.

    With --json, a voter's `problems` says why it does not count towards a majority: voter_silent
    (not responding), voter_learns (has a new disk and does not vote yet), voter_dormant (holds a
    recovery that is not in use), voter_missed, one_way, voter_alone or voter_isolated (cut off from
    other voters, or cannot find a leader), disk_full, disk_stalled, voter_not_accepting (sends
    heartbeats but accepts no writes), certificate_ended, certificate_revoked, voter_behind (by
    1,000 slots or more), voter_starting, or promised_higher (promised a higher ballot than the
    leader's). `compared` shows the slots at which the voter last agreed with a majority.
    """
    if watch:
        outlast_hangup_without_terminal()
    if watch and call.groups:
        from trex_paxos.add_ons import load_add_on

        watch_groups: Callable[[Call, Callable[[Call], None], float, int], None]
        watch_groups = load_add_on("service.cli.groups").watch_groups
        watch_groups(call, _status, interval, count)
    else:
        for_each_group(call, lambda one: _status(one, (interval, count) if watch else None))


def _status(call: Call, watch: tuple[float, int] | None = None) -> None:
    """Show the status of one cluster. ``watch`` is the interval and the number of updates."""
    cluster, base = call.read_cluster()
    folder = reading_credentials(base, call.credentials)
    driver = Driver(cluster, folder)
    reader = VerdictReader(folder, call.deadline_s)

    async def complete(found: dict[int, Status | Unavailable]) -> Evidence:
        revoked = await revoked_voters(driver.cluster, folder, found)
        unseated = await unseated_voters(cluster, driver, found, STATUS_S)
        return replace(evidence_of(driver.cluster, found, revoked), unseated=unseated)

    async def ask() -> tuple[dict[int, Status | Unavailable], Evidence]:
        found = await ask_statuses(driver, call.deadline_s)
        return found, await complete(found)

    async def ask_until_current() -> tuple[dict[int, Status | Unavailable], Evidence]:
        """Ask all voters. Then ask those that answered a second time if their answers grew old
        during the wait for the others, or if the leader may not yet have noticed the loss of the
        majority.
        """
        began_s = anyio.current_time()
        found, evidence = await ask()
        judged = evidence.health
        answered = [voter for voter, each in found.items() if not isinstance(each, Unavailable)]
        is_old = anyio.current_time() > began_s + 2 * STATUS_S and len(answered) < len(found)
        if not (is_old or (judged.serves and judged.writes is None)):
            return found, evidence

        async def ask_again(voter: int) -> None:
            try:
                found[voter] = await driver.status(voter, call.deadline_s)
            except Unavailable as error:
                found[voter] = error

        timing = driver.cluster.timing
        await anyio.sleep_until(began_s + timing.election_ticks_max * timing.tick_ms / 1000)
        async with anyio.create_task_group() as group:
            for voter in answered:
                group.start_soon(ask_again, voter)
        return found, await complete(found)

    async def ask_all() -> Evidence:
        found, evidence = await (ask() if watch else ask_until_current())
        if not watch:
            raise_if_untrusted(found, Credentials(folder, cluster.cluster_id_bytes))
        return replace(evidence, stores=await reader.read(driver.cluster, evidence))

    def show(evidence: Evidence) -> None:
        if call.as_json:
            call.show(status_report.status_json(evidence))
        else:
            tables.show_status(evidence)

    sample = functools.partial(own_pauses.sample, ask_all)
    if watch:
        own_pauses.run(lambda: _watch_status(sample, show, *watch, call.as_json))
        return
    evidence = own_pauses.run(sample)
    with reader_may_leave():
        show(evidence)
    _end_status(evidence, as_json=call.as_json)


def _end_status(evidence: Evidence, *, as_json: bool) -> None:
    # This comes first, because the tools for a recovery take NO_QUORUM for an outage.
    for each in two_clusters(evidence):
        if as_json:
            end(BROKEN, f"{each.words[0].upper()}{each.words[1:]}. {each.advice}")
        raise typer.Exit(BROKEN)
    # Rings do not count: scripts wait for exit code 0 before they start a ring's nodes.
    if not evidence.health.serves:
        raise typer.Exit(NO_QUORUM)


async def _watch_status(
    ask: Callable[[], Awaitable[Evidence]],
    show: Callable[[Evidence], None],
    interval_s: float,
    count: int,
    as_json: bool,
) -> None:
    updates = 0
    if as_json:
        while count == 0 or updates < count:
            updates += 1
            show(await ask())
            sys.stdout.flush()
            if updates != count:
                await anyio.sleep(interval_s)
        return
    console = Console(markup=False, highlight=False)
    with Live(console=console, auto_refresh=False) as live:
        while count == 0 or updates < count:
            updates += 1
            drawn = tables.status_table(await ask(), console.width)
            live.update(drawn, refresh=True)
            if updates != count:
                await anyio.sleep(interval_s)


@app.command()
@on_cluster(deadline=None, config_first=True, groups=True, cluster_wins=True)
def doctor(
    call: Call,
    directory: Annotated[
        Path | None,
        typer.Option("--dir", envvar="TREX_DIR", help="Check the disk of this directory too."),
    ] = None,
    seconds: Annotated[
        float,
        typer.Option(
            "--seconds",
            envvar="TREX_SECONDS",
            min=1.2,
            max=600,
            help="How long to listen to the stream.",
        ),
    ] = 3.2,
) -> None:
    """Diagnose problems with the cluster, the network and this machine, and suggest fixes.

    Exit code 0: no problems (there may be notes); 1: a problem was found; 4: there is no leader.

    With --json, each finding has the keys check, level (ok, note, warn or bad), subject, words and
    advice. The last finding is the overall verdict.

    If credentials/admin does not exist, the credentials of this machine's voter or listener are
    used.

    With --group, or with TREX_GROUP and no other cluster file, the command covers each group of a
    sharded service.

    To test a voter's disk, run this on that voter's machine. To test a listener's disk, run it on
    the listener's machine with --dir.

    A certificate is reported in the last third of its lifetime (the last twentieth if another CA
    issued it), but at most 30 days before it expires. Apart from the voters' certificates, only the
    eight that expire first are listed.
    """
    for_each_group(call, lambda one: _doctor(one, directory, seconds))


def _doctor(call: Call, directory: Path | None, seconds: float) -> None:
    try:
        cluster, base = call.read_cluster()
    except ConfigError as error:
        diagnosis = checks.no_cluster(str(error))
    else:
        source = call.config or "cluster.toml"
        folder = reading_credentials(base, call.credentials)
        try:
            ask = functools.partial(gather, cluster, folder, str(source), base, directory, seconds)
            evidence = own_pauses.run(lambda: own_pauses.sample(ask))
            if not evidence.statuses:  # this raises if the cause is a revoked certificate
                anyio.run(Driver(cluster, folder).statuses, seconds)
            diagnosis = checks.examine(evidence)
        except (ConfigError, Unauthorized) as error:
            diagnosis = checks.no_cluster(str(error), "credentials")
    with reader_may_leave():
        if call.as_json:
            call.show(diagnosis.as_json())
        else:
            from trex_paxos.cli import tables

            tables.show_lines(functools.partial(checks.lines, diagnosis))
    if diagnosis.exit_code:
        raise typer.Exit(diagnosis.exit_code)


@leader_app.callback(invoke_without_command=True)
@on_cluster(only_reads=True)
async def leader(client: Client, call: Call) -> Rows:
    """Show the leader and the ballot under which it was elected."""
    found = await client.driver.find_leader()
    committed = "fixed" if call.as_json else "committed"
    return [{"leader": found.voter, "ballot": str(found.ballot), committed: found.fixed}]


@leader_app.command()
@on_cluster()
async def handover(
    client: Client,
    to: Annotated[
        int,
        typer.Option("--to", envvar="TREX_TO", min=0, help="New leader (0: the leader chooses)."),
    ] = 0,
) -> Rows:
    """Hand leadership over to another voter. No write fails."""
    for _ in range(3):  # on a busy cluster, another voter may win the election
        leader = await client.hand_over(to)
        if to in (0, leader):
            break
    else:
        end(
            REFUSED,
            f"Voter {leader} leads now, because voter {to} has lost each election. `trex doctor` "
            "checks the voters' disks and connections",
        )
    return [{"leader": leader}]
