"""Commands for the agent of this machine: ``trex agent``."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from trex_paxos.dashboard.cli.common import (
    REFUSED,
    UNKNOWN,
    Call,
    Json,
    end,
    on_cluster,
    reports_errors,
    say,
)

if TYPE_CHECKING:
    from trex_paxos.core.cluster import ClusterConfig
    from trex_paxos.dashboard.agent.control import Answer

agent_app = typer.Typer(
    help="Hold this machine's members, and keep its files, in one process.", no_args_is_help=True
)

RUN_DIR: Final = Path("/run/trex-agent")
ANSWER_S: Final = 20.0
RELOAD_S: Final = 80.0
FILES_S: Final = 5.0
POLL_S: Final = 0.1
OUTPUT_CHARS: Final = 60

File = Annotated[Path, typer.Argument(metavar="FILE", readable=False)]
Name = Annotated[str | None, typer.Argument(metavar="[NAME]")]
RunDir = Annotated[
    Path,
    typer.Option(
        "--run-dir",
        envvar="TREX_AGENT_RUN_DIR",
        help="The folder of the agent's socket, and of the marks of unlisted members.",
    ),
]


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


def _ask(directory: Path, verb: str, deadline_s: float) -> Answer:
    from trex_paxos.dashboard.agent import control

    with _using(directory):
        answer = control.ask(directory, verb, None, deadline_s)
    if answer is None:
        end(REFUSED, f"No agent runs in {directory}. See its log, start it, or give --run-dir")
    if "error" in answer:
        end(REFUSED, answer["error"])
    return answer


def _warn_of_old_files(directory: Path) -> None:
    """Wait a while for files that are being written, and name those that are not up to date."""
    from trex_paxos.dashboard.agent import control

    ends_s = time.monotonic() + FILES_S
    while True:
        with _using(directory):
            answer = control.ask(directory, "status", None, ANSWER_S)
        files = answer["files"] if answer else []
        if not any(each["pending"] for each in files) or time.monotonic() > ends_s:
            break
        time.sleep(POLL_S)
    for each in files:
        if each["error"] or each["pending"]:
            why = each["error"] or "a change waits for `pause`, `check` or `then`"
            say(f"Warning: {each['to']} is not up to date, so a proxy may list old servers: {why}")


@agent_app.command()
@on_cluster(deadline=None, json=False)
def run(call: Call, file: File, directory: RunDir = RUN_DIR) -> None:
    """Run the agent of FILE, which may be a folder of *.toml files. See docs/agent.md.

    It waits for the cluster file, the certificate and the voters. SIGHUP reloads it. SIGTERM
    unlists all members, and ends the agent after their linger.
    """
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])  # until there is a handler
    from trex_paxos.dashboard.agent.life import run_agent

    def find() -> tuple[ClusterConfig, Path]:
        cluster, base = call.read_cluster()
        return cluster, call.credentials_folder(base)

    with _using(directory):
        run_agent(file, directory, find)


@agent_app.command()
@reports_errors
def check(
    file: File, held_port: Annotated[str | None, typer.Option("--held-port", hidden=True)] = None
) -> None:
    """Check FILE and its templates, and list what it sets. This needs no cluster."""
    from trex_paxos.dashboard.agent.checking import check_agent

    settings = check_agent(file, held_port)
    for name, member in settings.members.items():
        join = member.options.join
        _print(f"member {name}: {join.id}", address=join.address)
    for name, options in settings.files.items():
        _print(f"file {name}: {options.to}")
    _print("No fault was found.")


@agent_app.command()
@reports_errors
def reload(directory: RunDir = RUN_DIR) -> None:
    """Take up a changed file, changed templates, and a newly installed version of TRex.

    This does what SIGHUP does, and waits for the result. If the file or the installation is faulty,
    the agent runs on as before, and the command ends with 1.
    """
    _ask(directory, "reload", RELOAD_S)
    time.sleep(_ask(directory, "reloaded", RELOAD_S)["linger_s"])
    _warn_of_old_files(directory)


@agent_app.command()
@reports_errors
def unlist(name: Name = None, directory: RunDir = RUN_DIR) -> None:
    """Make the member NAME, or all, stopped, and wait until routers have had their time.

    That lasts until `trex agent relist` or a reboot. It needs neither the agent nor the voters.
    """
    from trex_paxos.dashboard.agent import control

    with _using(directory):
        control.unlist(directory, name)
        answer = control.ask(directory, "unlist", name, ANSWER_S)
    if answer is None:
        say(f"No agent runs in {directory}. The unlisting holds when one starts")
        return
    if "error" in answer:
        control.relist(directory, name)
        end(REFUSED, answer["error"])
    for each in answer["unconfirmed"]:
        why = answer["refusals"].get(each, "the voters have not confirmed the unlisting")
        say(f"Warning: {each} may still get requests: {why}")
    time.sleep(answer["linger_s"])
    _warn_of_old_files(directory)


@agent_app.command()
@reports_errors
def relist(name: Name = None, directory: RunDir = RUN_DIR) -> None:
    """End the unlisting of the member NAME, or of all. A member is up once a new check passes."""
    from trex_paxos.dashboard.agent import control

    with _using(directory):
        control.relist(directory, name)
        answer = control.ask(directory, "status", name, ANSWER_S)  # each request reads the marks
    if answer is None:
        say(f"No agent runs in {directory}. The checks decide when one starts")
    elif "error" in answer:
        end(REFUSED, answer["error"])
    if name and control.is_unlisted(directory, name):
        say(f"{name} stays unlisted, as the whole machine is. To end that, run `trex agent relist`")


@agent_app.command()
@reports_errors
def status(directory: RunDir = RUN_DIR, as_json: Json = False) -> None:
    """Show the age of the ring, each member with its last check, and each file with its error."""
    import json

    answer = _ask(directory, "status", ANSWER_S)
    if as_json:
        print(json.dumps(answer))
        return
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
        _print(line, error=each["error"], output=output)
    for each in answer["files"]:
        _print(f"file {each['name']}: {each['to']}", error=each["error"])


def _print(line: str, **details: str | None) -> None:
    from trex_paxos.dashboard.fmt import visible

    print(visible(line))
    for name, text in details.items():
        if text:
            print(visible(f"  {name}: {text}"))
