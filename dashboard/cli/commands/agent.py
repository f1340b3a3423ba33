"""Commands for the agent of this machine: ``trex agent``."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final, NoReturn

import typer

from trex_paxos.dashboard.cli import common
from trex_paxos.dashboard.cli.common import REFUSED, UNKNOWN, Call, Json, on_cluster, reports_errors

if TYPE_CHECKING:
    from trex_paxos.agent.control import Answer
    from trex_paxos.agent.status import Finding
    from trex_paxos.core.cluster import ClusterConfig

agent_app = typer.Typer(
    help="Run or control the agent, which registers this machine's servers, checks their "
    "health, answers DNS queries and renders templates.",
    no_args_is_help=True,
)

RUN_DIR: Final = Path("/run/trex-agent")
ANSWER_S: Final = 20.0
RELOAD_S: Final = 80.0
TRIAL_S: Final = 150.0
"""The time that the agent may need to try its members and its files."""
FILES_S: Final = 5.0
POLL_S: Final = 0.1
MOVED_TRIAL: Final = "No module named 'trex_paxos.dashboard.agent.file_trial'"
"""The error of an agent of 0.9.0 or 0.10.0 that looks for this module in a newer installation."""
OUTPUT_CHARS: Final = 60

File = Annotated[Path, typer.Argument(metavar="FILE", readable=False)]
Name = Annotated[str | None, typer.Argument(metavar="[NAME]")]
RunDir = Annotated[
    Path,
    typer.Option(
        "--run-dir",
        envvar="TREX_AGENT_RUN_DIR",
        help="The folder of the agent's socket, and of the marker files of unlisted members.",
    ),
]


def _indented(text: str) -> str:
    """Mark the further lines of ``text``, such as a command's output, so that none of them can be
    taken for a line of the agent's own."""
    return text.rstrip("\n").replace("\n", "\n    | ")


def say(text: str) -> None:
    """As :func:`common.say`, for text that may have several lines."""
    common.say(_indented(text))


def end(code: int, text: str) -> NoReturn:
    """As :func:`common.end`, for text that may have several lines."""
    common.end(code, _indented(text))


def _fail_on_warning(text: str) -> typer.models.OptionInfo:
    # No environment variable: it would reach the units' commands, which no warning may fail.
    option: typer.models.OptionInfo = typer.Option("--fail-on-warning", help=text)
    return option


@contextmanager
def _using(directory: Path) -> Iterator[None]:
    try:
        yield
    except PermissionError:
        end(
            REFUSED,
            f"Only the agent's user and root may use {directory}. Run the command as one of them, "
            "or give --run-dir",
        )
    except TimeoutError:
        end(UNKNOWN, "The agent does not answer, but may still do this later. See its log")


def _ask(directory: Path, verb: str, deadline_s: float, **more: object) -> Answer:
    from trex_paxos.agent import control

    with _using(directory):
        answer = control.ask(directory, verb, None, deadline_s, **more)
    if answer is None:
        end(REFUSED, f"No agent runs in {directory}. See its log, start it, or give --run-dir")
    if MOVED_TRIAL in answer.get("error", ""):
        end(
            REFUSED,
            "The agent runs on as before. It runs an older version than the installed one, and so "
            "cannot try its first file. Reload once without --fail-on-warning, which upgrades it",
        )
    if "error" in answer:
        end(REFUSED, answer["error"])
    return answer


def _status_when(
    directory: Path, is_done: Callable[[Answer], bool], wait_s: float
) -> Answer | None:
    """The agent's status once ``is_done`` is true of it, or after ``wait_s``. None if the agent
    has ended, as it may at a shutdown."""
    from trex_paxos.agent import control

    ends_s = time.monotonic() + wait_s
    while True:
        with _using(directory):
            answer = control.ask(directory, "status", None, ANSWER_S)
        if answer is None or is_done(answer) or time.monotonic() > ends_s:
            return answer
        time.sleep(POLL_S)


def _file_warnings(
    directory: Path, before: Answer | None = None, excuses: dict[str, str] | None = None
) -> list[Finding]:
    """Wait a while for files that are being written, and name those that are not up to date."""
    from trex_paxos.agent.status import file_warnings

    def is_written(answer: Answer) -> bool:
        return not any(each["pending"] for each in answer["files"])

    after = _status_when(directory, is_written, FILES_S)
    return list(file_warnings(before, after, excuses or {})) if after else []


def _warn(findings: Iterable[Finding]) -> bool:
    """Print ``findings``. True if one of them is new."""
    has_new = False
    for finding in findings:
        say(f"Warning: {finding.text}")
        has_new |= finding.is_new
    return has_new


@agent_app.command()
@on_cluster(deadline=None, json=False)
def run(call: Call, file: File, directory: RunDir = RUN_DIR) -> None:
    """Run the agent of FILE, which may be a folder of *.toml files. See docs/agent.md.

    It waits for the cluster file, the certificate and the voters. SIGHUP reloads it. SIGTERM
    unlists all members, and ends the agent after their linger.
    """
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])  # until there is a handler
    from trex_paxos.agent.life import run_agent

    def find() -> tuple[ClusterConfig, Path]:
        cluster, base = call.read_cluster()
        return cluster, call.credentials_folder(base)

    with _using(directory):
        run_agent(file, directory, find)


@agent_app.command()
@reports_errors
def check(
    file: File,
    fail_on_warning: Annotated[bool, _fail_on_warning("Exit with 1 after a warning.")] = False,
    held_port: Annotated[str | None, typer.Option("--held-port", hidden=True)] = None,
) -> None:
    """Check FILE and its templates, and list what it sets. This needs no cluster."""
    from trex_paxos.agent.checking import check_agent, warnings_of
    from trex_paxos.core.cluster import ConfigError
    from trex_paxos.dashboard.fmt import one_line

    try:
        settings = check_agent(file, held_port)
    except ConfigError as error:  # a reloading agent reads only the last line
        end(REFUSED, one_line(str(error)))
    for name, member in settings.members.items():
        join = member.options.join
        _print(f"member {name}: {join.id}", address=join.address)
    for name, options in settings.files.items():
        _print(f"file {name}: {options.to}")
    if settings.dns:
        _print_dns(settings.dns.addresses(), settings.dns.domains)
    if not _warn(warnings_of(file, settings)):
        _print("No fault was found.")
    elif fail_on_warning:
        raise typer.Exit(REFUSED)


@agent_app.command()
@reports_errors
def reload(
    directory: RunDir = RUN_DIR,
    fail_on_warning: Annotated[
        bool,
        _fail_on_warning(
            "Try first. Change nothing, and exit with 1, if the reload would take out a member or "
            "stop the updates of a file that still has a table, or if no table is left. Then run "
            "each changed `then` once. A new problem gives 1 too."
        ),
    ] = False,
) -> None:
    """Load a changed file, changed templates, and a newly installed version of TRex.

    This does what SIGHUP does, and waits for the result. It names each member that it has removed,
    and each new or changed one that is not up after its first check. If the file or the
    installation is faulty, the agent runs on as before, and the command exits with 1.
    """
    from trex_paxos.agent.status import (
        files_on_trial,
        is_settled,
        member_warnings,
        removals,
    )

    before = _ask(directory, "status", ANSWER_S)
    if fail_on_warning and "refused_reload" not in before:  # same release as try_first
        end(
            REFUSED,
            f"The agent still runs {before['version']}, so the command could not try first, and "
            "has changed nothing. Reload once without --fail-on-warning, which upgrades the agent",
        )
    asked = {"try_first": fail_on_warning, "after_file": os.environ.get("TREX_FILE")}
    begun = _ask(directory, "reload", RELOAD_S + (TRIAL_S if fail_on_warning else 0), **asked)
    if begun.get("is_current"):
        say("The agent has started since that file was written, so it needs no reload")
        return
    done = _ask(directory, "reloaded", RELOAD_S)
    lingers_until_s = time.monotonic() + done["linger_s"]
    changed = done.get("changed", [])
    wait_s = done.get("checks_s", FILES_S)
    after = _status_when(directory, lambda now: is_settled(before, now, changed), wait_s)
    if after is None:
        end(REFUSED, "The agent has ended after the reload. See its log")
    for removal in removals(before, after):
        say(removal)
    has_new_problem = _warn(member_warnings(before, after, changed))
    time.sleep(max(0, lingers_until_s - time.monotonic()))
    if fail_on_warning and files_on_trial(after):
        # Files with the same command wait for each other.
        turns_s = sum(each["turn_s"] for each in after["files"])
        _status_when(directory, lambda now: not files_on_trial(now), turns_s)
    has_new_problem |= _warn(_file_warnings(directory, before, begun.get("warnings")))
    if fail_on_warning and after["files"] and "tries_files" not in before:
        # No refusal: a script that upgrades agents of 0.8.0 with this command must keep working.
        say(
            f"Warning: the agent ran {before['version']}, which is too old to try files. It has "
            "reloaded without that trial, and has not run a changed `then`"
        )
    if fail_on_warning and has_new_problem:
        end(REFUSED, "The agent has reloaded, but the warnings above need your attention")


@agent_app.command()
@reports_errors
def unlist(
    name: Name = None,
    directory: RunDir = RUN_DIR,
    fail_on_warning: Annotated[
        bool,
        _fail_on_warning(
            "Still unlist, but exit with 1 if no voter has confirmed that, or if a file is not up "
            "to date."
        ),
    ] = False,
    ended: Annotated[
        bool,
        typer.Option(
            "--ended",
            help="For a unit's ExecStopPost: the server has ended or has not started, so do not "
            "wait for routers.",
        ),
    ] = False,
) -> None:
    """Set the member NAME, or all, to stopped, and wait while routers learn of that.

    That lasts until `trex agent relist` or a reboot. It needs neither the agent nor the voters.
    In a server's unit, it reports a crash or a failed start as a failure.
    """
    from trex_paxos.agent import control

    with _using(directory):
        note = control.note_end if ended else control.note_stop
        note(directory, name, os.environ)
        answer = control.ask(directory, "status" if ended else "unlist", name, ANSWER_S)
    if answer is None:
        say(f"No agent runs in {directory}. The unlisting holds when one starts")
        raise typer.Exit(REFUSED if fail_on_warning else 0)
    if "error" in answer:
        control.relist(directory, name)
        end(REFUSED, answer["error"])
    if ended:
        return
    for each in answer["unconfirmed"]:
        reason = answer["refusals"].get(each, "the voters have not confirmed the unlisting")
        say(f"Warning: {each} may still get requests: {reason}")
    for ring in answer.get("failing_open", ()):  # an older agent does not report them
        which = f"the ring {ring}" if ring else "the default ring"
        say(
            f"Warning: the unlisting has made {which} fail open. Two thirds or more of the "
            "remaining members are silent or failing, so those get requests again. Repair them"
        )
    time.sleep(answer["linger_s"])
    has_old_file = _warn(_file_warnings(directory))
    if fail_on_warning and (answer["unconfirmed"] or has_old_file):
        raise typer.Exit(REFUSED)


@agent_app.command()
@reports_errors
def relist(name: Name = None, directory: RunDir = RUN_DIR) -> None:
    """End the unlisting of the member NAME, or of all. A member is up once a new check passes."""
    from trex_paxos.agent import control

    with _using(directory):
        control.relist(directory, name)
        answer = control.ask(directory, "status", name, ANSWER_S)  # the agent rereads markers
    if answer is None:
        say(f"No agent runs in {directory}. The checks decide when one starts")
    elif "error" in answer:
        end(REFUSED, answer["error"])
    if name and control.is_unlisted(directory, name):
        say(f"{name} stays unlisted, as the whole machine is. To end that, run `trex agent relist`")


@agent_app.command()
@reports_errors
def status(
    directory: RunDir = RUN_DIR,
    as_json: Json = False,
    fail_on_warning: Annotated[
        bool,
        _fail_on_warning(
            "Exit with 1 if a part has an error, or if a member is not up, unless it is unlisted, "
            "drained, set down or on standby."
        ),
    ] = False,
) -> None:
    """Show the age of the ring, each member with its last check, and each file with its error."""
    import json

    from trex_paxos.agent.status import problems_in

    answer = _ask(directory, "status", ANSWER_S)
    if as_json:
        print(json.dumps(answer))
    else:
        _print_status(answer)
    if fail_on_warning and (problems := list(problems_in(answer))):
        end(REFUSED, f"The agent has a problem with: {', '.join(problems)}")


def _print_status(answer: Answer) -> None:
    from trex_paxos.agent.status import PENDING, dns_notes

    _print(f"agent: version {answer['version']}, process {answer['pid']}")
    ring, age = answer["ring"], "not known"
    if ring["age_s"] is not None:
        age = f"slot {ring['slot']}, {ring['age_s']:.1f} s old"
    _print(f"ring: {age}", error=ring["error"])
    for each in answer["members"]:
        state = f"{each['state']} (unlisted)" if each["unlisted"] else each["state"]
        line = f"member {each['name']}: {each['id']} is {state}"
        output = each["output"]
        if not each["error"] and len(output) > OUTPUT_CHARS:
            output = f"{output[:OUTPUT_CHARS]}..."
        _print(line, error=each["error"], output=output, flaky=each.get("flaky"))
    for each in answer["files"]:
        pending = PENDING if each.get("pending") and not each["error"] else ""
        line, notes = f"file {each['name']}: {each['to']}", "\n".join(each.get("notes", ()))
        _print(line, error=each["error"], pending=pending, note=notes)
    if dns := answer.get("dns"):
        _print_dns(dns["listen"], dns["domains"])
        for note in dns_notes(dns):
            _print(f"dns: {note}")
    for file in answer.get("old_stores", ()):
        _print(f"store: {file} is another cluster's store. It stays until you delete it")
    if refusal := answer.get("refused_reload"):
        _print("reload: refused, so the agent runs with its old settings", error=refusal)


def _print_dns(addresses: Iterable[str], domains: Iterable[str]) -> None:
    _print(f"dns: {', '.join(addresses)}", domains=", ".join(domains))


def _print(line: str, **details: str | None) -> None:
    from trex_paxos.dashboard.fmt import one_line, visible

    print(one_line(line))
    for name, text in details.items():
        if text:
            print(visible(f"  {name}: {_indented(text)}"))
