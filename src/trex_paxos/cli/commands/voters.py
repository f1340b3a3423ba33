"""Commands that show and change the set of voters: ``trex voters``."""

from __future__ import annotations

import sys
from typing import Annotated, Final

import typer
lazy import anyio
lazy from msgspec.structs import asdict

from trex_paxos.cli.commands.cluster import ask_statuses
from trex_paxos.cli.common import (
    DEADLINE,
    NO_QUORUM,
    REFUSED,
    UNKNOWN,
    USAGE,
    Call,
    end,
    on_cluster,
    output,
    say,
)
from trex_paxos.health.codes import Code
lazy from trex_paxos.admin.cluster_init import toml_value
lazy from trex_paxos.client import Client, NoQuorum, OutcomeUnknown, Rejected, Unavailable
lazy from trex_paxos.client.change_voters import Copied, address_of, change_voters
lazy from trex_paxos.client.driver.driver import Driver, admin_of
lazy from trex_paxos.core.addresses import with_port
lazy from trex_paxos.core.cluster import ClusterConfig
lazy from trex_paxos.core.eras import GENERATION_SLOTS, slots_between
lazy from trex_paxos.core.seed import LIFE_SLOTS
lazy from trex_paxos.core.wire.messages import Eras, Status
lazy from trex_paxos.health import fmt
lazy from trex_paxos.health.evidence.known_causes import eras_of
lazy from trex_paxos.health.evidence.majority import Health
lazy from trex_paxos.health.fmt import age
lazy from trex_paxos.health.gather.replies import evidence_of
lazy from trex_paxos.health.judge.voters import coming
lazy from trex_paxos.runtime.identity.cluster_file import reading_credentials

voters_app = typer.Typer(help="List, add, replace and remove voters.")

CHANGE_S: Final = 30.0
"""Default deadline of a change, in seconds. Equal to the default of ``change_voters``, whose module
is too slow to import here.
"""
LEADER_S: Final = 2.0
"""Seconds until a missing leader is reported. Trying a voter that drops packets takes 1 s."""
SHOWN: Final = "`trex voters` shows who votes. It is safe to run the same command again"
Id = Annotated[int, typer.Argument(metavar="ID", min=1, max=65535, help="Id of the voter.")]


@voters_app.callback(invoke_without_command=True)
@on_cluster(config_first=True)
def voters(
    call: Call,
    toml: Annotated[
        bool,
        typer.Option(
            "--toml",
            envvar="TREX_VOTERS_TOML",
            help="Print the voters as TOML tables for a cluster file.",
        ),
    ] = False,
) -> None:
    """Show the voters, the progress of each, and how many may fail. The subcommands change the set
    of voters while the cluster runs.

    Exit code 4: no voter answers.
    """
    cluster, base = call.read_cluster()
    driver = Driver(cluster, reading_credentials(base, call.credentials))
    found = anyio.run(ask_statuses, driver, call.deadline_s)
    judged = evidence_of(driver.cluster, found).health
    if all(each.is_silent for each in judged.voters):
        end(NO_QUORUM, f"unavailable: {next(iter(found.values()))}")
    if toml:
        from trex_paxos.admin.cluster_init import check_settings

        with output():
            print(tables_of(driver.cluster), end="")
        for entry in driver.cluster.voters:
            if entry not in cluster.voters:
                say(f"Warning: {check_settings(entry)}.")
        return
    call.show(_rows(driver.cluster, found, judged, as_json=call.as_json))
    if not call.as_json:
        with output():
            print()
            for line in _words(found, judged):
                print(fmt.visible(line))


@voters_app.command()
@on_cluster(deadline=CHANGE_S)
def add(
    call: Call,
    addresses: Annotated[
        list[str],
        typer.Argument(metavar="HOST:PORT...", help="Host and client_port of each new voter."),
    ],
    go_back: Annotated[
        bool,
        typer.Option(
            "--go-back",
            help="Accept a recovery that was made with --go-back, and discard every later write.",
        ),
    ] = False,
) -> None:
    """Add new voters, which must already be running: see docs/operations.md.

    The command waits until each new voter has copied the log. If the command is interrupted before
    that, nothing has changed. It is safe to run it again at any time.

    Copying can take minutes. The quorum is unchanged if a new voter fails to start.

    After `trex-voter recover`, name enough voters for a majority, together with the dormant one.
    That puts the recovery to use, and all clients and listeners follow it: see docs/recovery.md.
    """
    _change(call, addresses, [], go_back=go_back)


@voters_app.command()
@on_cluster(deadline=CHANGE_S)
def replace(
    call: Call,
    voter: Id,
    by: Annotated[
        str | None,
        typer.Option(
            "--by",
            envvar="TREX_VOTERS_REPLACE_BY",
            metavar="HOST:PORT",
            help="Host and client_port of the new voter (default: those of ID).",
        ),
    ] = None,
) -> None:
    """Replace a lost voter with a new disk or machine.

    Format the new disk (`trex-voter format --id ID`) and start the voter first. With --by, the new
    voter may have another id.
    """
    _change(call, [by], [voter])


@voters_app.command()
@on_cluster(deadline=CHANGE_S)
def remove(
    call: Call,
    ids: Annotated[
        list[int], typer.Argument(metavar="ID...", min=1, max=65535, help="Ids of voters.")
    ],
) -> None:
    """Remove voters from the cluster. Stop them after this command has finished, not before.

    If you remove the leader while no other voter is up to date, writes pause until a new leader is
    elected.
    """
    _change(call, [], ids)


def _change(
    call: Call, places: list[str] | list[str | None], gone: list[int], *, go_back: bool = False
) -> None:
    """Add the voters at ``places`` (HOST:PORT), remove the voters with the ids ``gone``, and print
    the result. A place of None stands for the address of the removed voter.
    """
    for place in places:
        if place is not None:
            try:
                address_of(place)
            except ValueError as error:
                end(USAGE, str(error))
    deadline_s = call.deadline_s
    progress = _Progress()
    done = False

    async def work(client: Client) -> None:
        nonlocal done
        admin = admin_of(client.driver)
        try:
            leader = await admin.find_leader(min(LEADER_S, deadline_s), or_dormant=True)
        except NoQuorum, Unavailable:
            if deadline_s <= LEADER_S:
                raise
            progress.waits("no leader was found yet. `trex status` says why")
            leader = await admin.find_leader(deadline_s - LEADER_S, or_dormant=True)
        before = leader.eras
        add = _addresses(client.driver.cluster, places, gone)
        eras = await change_voters(
            client.driver, add, gone, progress, deadline_s, progress.waits, progress.says,
            go_back=go_back,
        )  # fmt: skip
        done = True
        progress.end()
        found = await ask_statuses(client.driver, min(deadline_s, DEADLINE))
        judged = evidence_of(client.driver.cluster, found).health
        if call.as_json:
            call.show(_rows(client.driver.cluster, found, judged, as_json=True))
            return
        what = "Done"
        if before is not None and before.now.slot == eras.now.slot:
            what = "Nothing to change"
            if not places:
                what += f", as there is no voter {' or '.join(map(str, gone))}"
        # A new leader has not heard from every voter yet, so count only the silent ones.
        silent = sum(each.is_silent for each in judged.voters)
        with output():
            print(f"{what}: {_sum(eras, silent)}")

    def interrupted(may_change: bool) -> str:
        progress.end()
        if done:
            return f"The change was made. {SHOWN}"
        return f"The voters may still change. {SHOWN}" if may_change else "Nothing has changed"

    try:
        call.run(work, interrupted)
    except Rejected as error:
        progress.end()
        end(REFUSED, error.detail or str(error))
    except OutcomeUnknown as error:
        progress.end()
        end(UNKNOWN, f"outcome unknown: {error.summary}. {SHOWN}")
    finally:
        progress.end()


def _addresses(
    cluster: ClusterConfig, places: list[str] | list[str | None], gone: list[int]
) -> list[str]:
    """The addresses ``places``, where None is replaced by the address of the removed voter
    ``gone[0]``. Raises Rejected if that address is needed and ``cluster`` has no such voter."""
    addresses = []
    for place in places:
        if place is not None:
            addresses.append(place)
        elif gone[0] in cluster.voter_ids:
            entry = cluster.voter(gone[0])
            addresses.append(with_port(entry.host, entry.client_port))
        else:
            known = ", ".join(map(str, cluster.voter_ids))
            raise Rejected("refused", f"There is no voter {gone[0]}. The voters are {known}")
    return addresses


class _Progress:
    """Shows the progress of new voters on stderr. A terminal gets one changing line, for the voter
    that is furthest behind. Other outputs get one line for each voter, when that voter begins to
    copy.
    """

    def __init__(self) -> None:
        self._live = sys.stderr.isatty()
        self._width = 0
        """Width of the unfinished line on the terminal."""
        self._latest: dict[int, Copied] = {}

    def __call__(self, copied: Copied) -> None:
        first = copied.voter not in self._latest
        self._latest[copied.voter] = copied
        if self._live:
            copied = min(self._latest.values(), key=lambda each: each.slot)
        what = "has a new disk" if copied.is_known else "is new"
        # A restored or recovered cluster has skipped most of the lower slots.
        begin = copied.of - copied.of % GENERATION_SLOTS if copied.of >= LIFE_SLOTS else 0
        has, of = max(0, copied.slot - begin), copied.of - begin
        text = f"Voter {copied.voter} {what}. Copied {has:,} of {of:,} slots."
        if self._live:
            typer.echo(f"\r{text:<{self._width}}", nl=False, err=True)
            self._width = len(text)
        elif first:
            typer.echo(text, err=True)

    def waits(self, why: str) -> None:
        """Report that a required process does not answer yet. ``why`` says which process."""
        self.says(f"Waiting: {why}")

    def says(self, text: str) -> None:
        """Print a line of its own."""
        self.end()
        typer.echo(text, err=True)

    def end(self) -> None:
        """Finish the current line."""
        if self._width:
            typer.echo("", err=True)
        self._width = 0


# --- output ---------------------------------------------------------------------------------


def _rows(
    cluster: ClusterConfig,
    found: dict[int, Status | Unavailable],
    judged: Health,
    *,
    as_json: bool,
) -> list[dict[str, object]]:
    """A row of output for each voter: role, address, committed slot, lag, and when last heard."""
    known = [each for each in found.values() if isinstance(each, Status)]
    newest = max((each.fixed for each in known), default=0)
    rows: list[dict[str, object]] = []
    for each in judged.voters:
        voter, status = each.voter, found[each.voter]
        entry = cluster.voter(voter)
        heard = [peer.heard_ms for other in known for peer in other.peers if peer.voter == voter]
        heard_ms = min((ms for ms in heard if ms >= 0), default=None)
        answers = isinstance(status, Status)
        learns = any(cause.code == Code.VOTER_LEARNS for cause in each.causes)
        fixed = status.fixed if isinstance(status, Status) else None
        role = status.role if isinstance(status, Status) else None
        row: dict[str, object] = {
            "voter": voter,
            "role": "learner" if learns and role != "dormant" else role,
            "address": with_port(entry.host, entry.client_port),
            "fixed" if as_json else "committed": fixed,
            "behind": None if fixed is None else slots_between(fixed, newest),
        }
        if as_json:
            row |= {"heard_ms": 0 if answers else heard_ms}
        else:
            silent = "-" if heard_ms is None else f"{age(heard_ms)} ago"
            row |= {"heard": "now" if answers else silent}
        rows.append(row)
    return rows


def _words(found: dict[int, Status | Unavailable], judged: Health) -> list[str]:
    """Lines on the problems of each voter, and on how many voters may fail."""
    lines = [
        f"Voter {each.voter} {cause.words}. {cause.advice}"
        for each in judged.voters
        for cause in each.causes
    ]
    eras = eras_of(found)
    lines += (f"{each}." for each in coming(eras))
    if eras is None:
        return [
            *lines,
            "The voters cannot be changed before the first slot is committed.",
        ]
    if not judged.has_majority:
        lines.append(judged.advice)
    failed = sum(not each.counts for each in judged.voters)
    return [*lines, _sum(eras, failed, "" if judged.writes is not False else judged.why)]


def _sum(eras: Eras, failed: int, why: str = "") -> str:
    """One line: the number of voters and how many may fail, or ``why`` writes already fail.
    ``failed`` is the number of voters that have failed already."""
    number = len(eras.now.voters)
    spare = (number - 1) // 2 - failed
    text = f"{number} voter{'s' if number > 1 else ''}, "
    if failed:
        text += f"and {failed} {'has' if failed == 1 else 'have'} failed: "
    if why:
        text += f"writes fail already, because {why}"
    elif failed:
        text += f"{spare} more may fail" if spare > 0 else "no other may fail"
    else:
        text += f"any {spare} may fail" if spare else "none may fail"
        if number % 2 == 0:
            text += f", as with {number - 1}"
    return f"{text}   (era {eras.now.number}, since slot {eras.now.first:,})"


def tables_of(cluster: ClusterConfig) -> str:
    """The ``[[voters]]`` tables of ``cluster``, as TOML text for a cluster file."""
    lines = []
    for entry in cluster.voters:
        values = [each for each in asdict(entry).items() if each[1] or each[0] == "directory"]
        lines += ["[[voters]]", *(f"{key} = {toml_value(value)}" for key, value in values), ""]
    return "\n".join(lines)
