"""Commands for the agent of this machine: ``trex agent``."""

from __future__ import annotations

import os
import re
import signal
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final, NoReturn

import typer

from trex_paxos.cli import common
from trex_paxos.cli.common import REFUSED, UNKNOWN, Call, Json, on_cluster, reports_errors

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
OUTPUT_CHARS: Final = 60
IMPORT_FAILED: Final = re.compile("cannot import name|No module named")

File = Annotated[Path, typer.Argument(metavar="FILE", readable=False)]
Name = Annotated[str | None, typer.Argument(metavar="[NAME]")]
RunDir = Annotated[
    Path,
    typer.Option(
        "--run-dir",
        envvar="TREX_AGENT_RUN_DIR",
        help="The directory for the agent's socket and the marker files of unlisted members.",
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
            "or pass --run-dir",
        )
    except TimeoutError:
        end(UNKNOWN, "The agent has not responded, but may still act on the request. See its log")


def _ask(directory: Path, verb: str, deadline_s: float, **more: object) -> Answer:
    from trex_paxos.agent import control

    with _using(directory):
        answer = control.ask(directory, verb, None, deadline_s, **more)
    if answer is None:
        end(REFUSED, f"No agent runs in {directory}. See its log, start it, or pass --run-dir")
    # A dry run may load code for the first time, which then comes from the new installation.
    if more.get("try_first") and IMPORT_FAILED.search(answer.get("error", "")):
        advice = "If TRex was upgraded while the agent ran, reload once without --fail-on-warning"
        end(REFUSED, f"{answer['error']}. {advice}")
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
    """Run an agent configured by FILE, which may be a directory of *.toml files. See docs/agent.md.

    The agent waits for the cluster file, its certificate and the voters. SIGHUP reloads it. On
    SIGTERM, it takes all of its members out of service, waits for traffic to move away (their
    linger period), and exits.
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
    fail_on_warning: Annotated[bool, _fail_on_warning("Exit with 1 on any warning.")] = False,
    held_port: Annotated[str | None, typer.Option("--held-port", hidden=True)] = None,
) -> None:
    """Validate FILE and its templates, and list what it configures. No cluster is needed."""
    from trex_paxos.agent.checking import check_agent, warnings_of
    from trex_paxos.core.cluster import ConfigError
    from trex_paxos.health.fmt import one_line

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
        _print("No problems were found.")
    elif fail_on_warning:
        raise typer.Exit(REFUSED)


@agent_app.command()
@reports_errors
def reload(
    directory: RunDir = RUN_DIR,
    fail_on_warning: Annotated[
        bool,
        _fail_on_warning(
            "Do a dry run first, and reject the reload if it would take a healthy member out of "
            "service, break a rendered file, or leave no tables. Deleting a table is otherwise "
            "allowed. After reloading, run each changed `then` once. Exit with 1 if the reload is "
            "rejected or causes a new problem."
        ),
    ] = False,
) -> None:
    """Apply a new configuration, new templates or a newly installed version of TRex.

    Unlike SIGHUP, this command waits for the result. It lists the members that were removed, and
    any new or changed member that is not up after its first check. If the configuration or the
    installation is invalid, the agent keeps its old settings and the command exits with 1.

    An agent that answers DNS or HTTP lookups rejects a reload while it cannot reach the voters,
    because it would lose the ring in its memory. With --fail-on-warning, deleting a member or a
    file from the configuration counts as intentional.
    """
    from trex_paxos.agent.status import (
        files_on_trial,
        is_settled,
        member_warnings,
        removals,
    )

    before = _ask(directory, "status", ANSWER_S)
    asked = {"try_first": fail_on_warning, "after_file": os.environ.get("TREX_FILE")}
    begun = _ask(directory, "reload", RELOAD_S + (TRIAL_S if fail_on_warning else 0), **asked)
    if begun.get("is_current"):
        say(
            "The agent has started or reloaded since the file in $TREX_FILE was written, so it "
            "needs no reload"
        )
        return
    done = _ask(directory, "reloaded", RELOAD_S)
    lingers_until_s = time.monotonic() + done["linger_s"]
    changed = done.get("changed", [])
    wait_s = done.get("checks_s", FILES_S)
    after = _status_when(directory, lambda now: is_settled(before, now, changed), wait_s)
    if after is None:
        end(REFUSED, "The agent exited after the reload. See its log")
    for removal in removals(before, after):
        say(removal)
    has_new_problem = _warn(member_warnings(before, after, changed))
    time.sleep(max(0, lingers_until_s - time.monotonic()))
    if fail_on_warning and files_on_trial(after):
        # Files with the same command wait for each other.
        turns_s = sum(each["turn_s"] for each in after["files"])
        _status_when(directory, lambda now: not files_on_trial(now), turns_s)
    has_new_problem |= _warn(_file_warnings(directory, before, begun.get("warnings")))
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
            "Exit with 1 if the cluster has not confirmed the change, or a rendered file is out of "
            "date. The member is unlisted either way."
        ),
    ] = False,
    ended: Annotated[
        bool,
        typer.Option(
            "--ended",
            help="For a unit's ExecStopPost: the server has exited or failed to start, so do not "
            "wait for traffic to move.",
        ),
    ] = False,
) -> None:
    """Take the member NAME, or all members, out of service, and wait for traffic to move away.

    The member is marked as stopped until `trex agent relist` or a reboot. Without NAME, that
    includes the servers that register at the agent's socket. If the agent or the voters are
    unreachable, the change takes effect when they return. When run from a server's systemd unit,
    the command reports a crash or a failed start as a failure.

    If the voters reject the change, the command exits with 1.
    """
    from trex_paxos.agent import control

    with _using(directory):
        note = control.note_end if ended else control.note_stop
        note(directory, name, os.environ)
        answer = control.ask(directory, "status" if ended else "unlist", name, ANSWER_S)
    if answer is None:
        say(f"No agent runs in {directory}. The change takes effect when one starts")
        raise typer.Exit(REFUSED if fail_on_warning else 0)
    if "error" in answer:
        control.relist(directory, name)
        end(REFUSED, answer["error"])
    if ended:
        return
    refusals = []
    for each in answer["unconfirmed"]:
        if reason := answer["refusals"].get(each):
            refusals.append(f"{each} may still get requests: {reason}")
        else:
            say(
                f"Warning: {each} may still get requests: the voters have not confirmed the "
                "unlisting"
            )
    for ring in answer["failing_open"]:
        which = f"the ring {ring}" if ring else "the default ring"
        say(
            f"Warning: the unlisting has made {which} fail open. Two thirds or more of the "
            "remaining members are silent or failing, so those members get requests again. Repair "
            "them"
        )
    time.sleep(answer["linger_s"])
    has_old_file = _warn(_file_warnings(directory))
    if refusals:
        end(REFUSED, "The voters have rejected the unlisting. " + "\n".join(refusals))
    if fail_on_warning and (answer["unconfirmed"] or has_old_file):
        raise typer.Exit(REFUSED)


@agent_app.command()
@reports_errors
def relist(name: Name = None, directory: RunDir = RUN_DIR) -> None:
    """Return the member NAME, or all members, to service once a new health check passes."""
    from trex_paxos.agent import control

    with _using(directory):
        control.relist(directory, name)
        answer = control.ask(directory, "status", name, ANSWER_S)  # the agent rereads markers
    if answer is None:
        say(f"No agent runs in {directory}. The change takes effect when one starts")
    elif "error" in answer:
        end(REFUSED, answer["error"])
    if name and control.is_unlisted(directory, name):
        say(
            f"{name} stays unlisted, because the whole machine is unlisted. Run `trex agent relist`"
        )


@agent_app.command()
@reports_errors
def status(
    directory: RunDir = RUN_DIR,
    as_json: Json = False,
    fail_on_warning: Annotated[
        bool,
        _fail_on_warning(
            "Exit with 1 if the status shows an error, or if a member is not up and is not "
            "unlisted, drained, set down or on standby. A registered server may also have reported "
            "that it has stopped."
        ),
    ] = False,
) -> None:
    """Show how current the agent's ring is, and the state of each member and rendered file."""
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
        line = f"member {each['name']}: {_state_of(each)}"
        output = each["output"]
        if not each["error"] and len(output) > OUTPUT_CHARS:
            output = f"{output[:OUTPUT_CHARS]}..."
        _print(line, error=each["error"], output=output, flaky=each.get("flaky"))
    for each in answer.get("registered", ()):
        _print(f"registered: {_state_of(each)}", error=each["error"])
    for each in answer["files"]:
        pending = PENDING if each.get("pending") and not each["error"] else ""
        _print(f"file {each['name']}: {each['to']}", error=each["error"], pending=pending)
    if dns := answer.get("dns"):
        _print_dns(dns["listen"], dns["domains"])
        for note in dns_notes(dns):
            _print(f"dns: {note}")
    for file in answer.get("old_stores", ()):
        _print(f"store: {file} is another cluster's store. It stays until you delete it")
    if refusal := answer.get("refused_reload"):
        _print("reload: refused, so the agent still uses its old settings", error=refusal)


def _state_of(member: Answer) -> str:
    return f"{member['id']} is {member['state']}{' (unlisted)' if member['unlisted'] else ''}"


def _print_dns(addresses: Iterable[str], domains: Iterable[str]) -> None:
    _print(f"dns: {', '.join(addresses)}", domains=", ".join(domains))


def _print(line: str, **details: str | None) -> None:
    from trex_paxos.health.fmt import one_line, visible

    print(one_line(line))
    for name, text in details.items():
        if text:
            print(visible(f"  {name}: {_indented(text)}"))
