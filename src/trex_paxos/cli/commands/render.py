"""``trex render``: keep a file up to date with members and keys."""

from __future__ import annotations

import signal
from contextlib import AbstractAsyncContextManager, closing, nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from trex_paxos.cli.commands.members import attributes
from trex_paxos.cli.common import (
    BROKEN,
    INTERRUPTED,
    REFUSED,
    USAGE,
    Call,
    ViaPorts,
    end,
    on_cluster,
    say,
)
from trex_paxos.cli.hangup import drop_closed_terminal, outlast_hangup
from trex_paxos.cli.holding_options import seconds

if TYPE_CHECKING:
    from trex_paxos.agent.render.options import FileOptions
    from trex_paxos.agent.render.renderer import Renderer
    from trex_paxos.agent.render.sources import Source

app = typer.Typer()


@app.command()
@on_cluster(deadline=30.0, json=False)
def render(
    call: Call,
    template: Annotated[Path, typer.Argument(metavar="TEMPLATE")],
    to: Annotated[
        Path,
        typer.Option(
            "--to", envvar="TREX_RENDER_TO", metavar="FILE",
            help="The file to write. It keeps its mode, owner and ACL. A new file gets mode 0640 "
            "if the template reads keys. A symbolic link is followed.",
        ),
    ],
    once: Annotated[bool, typer.Option("--once", help="Write the file once and exit.")] = False,
    check: Annotated[
        str | None,
        typer.Option(
            "--check", envvar="TREX_RENDER_CHECK", metavar="COMMAND",
            help="A shell command that tests the new file, $TREX_FILE, before it replaces FILE.",
        ),
    ] = None,
    then: Annotated[
        str | None,
        typer.Option(
            "--then", envvar="TREX_RENDER_THEN", metavar="COMMAND",
            help="A shell command to run after each change of FILE. It is retried until it "
            "succeeds, even after a restart.",
        ),
    ] = None,
    pause: Annotated[
        str,
        typer.Option(
            "--pause", envvar="TREX_RENDER_PAUSE", metavar="TIME",
            help="After a change of FILE and its --then, wait this long before the next change, "
            "for example 5s. Add the same time to each member's --linger.",
        ),
    ] = "0s",
    var: Annotated[
        list[str] | None,
        typer.Option(
            "--var", envvar="TREX_RENDER_VAR", metavar="NAME=VALUE",
            help="Text that the template reads as `var.NAME`; can be repeated.",
        ),
    ] = None,
    via: ViaPorts = None,
    allow_empty: Annotated[
        bool,
        typer.Option(
            "--allow-empty", envvar="TREX_RENDER_ALLOW_EMPTY",
            help="Write an empty list of members, or an empty text. Without this, an empty ring "
            "keeps its last members.",
        ),
    ] = False,
) -> None:  # fmt: skip
    """Render a file from a Jinja2 template whenever members or keys change.

    The template sees `serving(RING)`, the members that get requests; `members(RING)`, all of them;
    `rings()`, the names of the rings; `config`, the value of each key; and `keys(PREFIX)`, those
    below a prefix. Members are sorted by id, and have id, address, host, port, ip (the host, unless
    that is a name), zone, weight, state, attributes and number (a hash of the id).

    A member is left out, with a warning, if the template prints one of its fields that is missing
    or is not a single plain word. Keys and variables are written as they are. They are text: read
    a flag with the filter `bool`, a number with `int`, and JSON with `from_json`.

    SIGHUP makes the command read TEMPLATE again.

    After any error the last good file stays. --deadline limits each shell command, and how long
    --once waits for the cluster. --once exits with 1 if the template or a command fails or a ring
    is empty, with 3 if the file cannot be written, and with 4 if the voters do not confirm the
    state.
    """
    if not once:
        outlast_hangup()
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGHUP])  # the entry point has blocked it
    import logging

    import anyio

    from trex_paxos.agent.render.options import BLIND_CHECK, FileOptions, RenderError
    from trex_paxos.agent.render.renderer import LOG, Renderer, why_unwritten
    from trex_paxos.agent.render.target import TargetFile
    from trex_paxos.agent.render.template import load_template
    from trex_paxos.runtime.aio.loop_thread import loop_options
    from trex_paxos.runtime.output.logs import log_event, log_to_stderr, queue_log
    from trex_paxos.runtime.processes.process import only
    from trex_paxos.runtime.system.files import is_standard

    queue_log()
    if is_standard(to):
        end(USAGE, "--to needs a file, because the whole file is replaced. Pass a path")
    options = FileOptions(
        template,
        to,
        check,
        then,
        allow_empty,
        var=attributes(var, "--var") or {},
        pause_s=seconds(pause, "--pause"),
        deadline_s=call.deadline_s,
    )
    try:
        if why := options.why_unusable():
            end(USAGE, why)
        parsed = load_template(options)
        source = _source(call, via, to, once=once)
        with closing(TargetFile(options)) as target:
            log_to_stderr(LOG)
            if options.has_blind_check:  # no error, because a script may read the variable itself
                fields: dict[str, object] = {"file": str(target.path), "why": BLIND_CHECK}
                log_event(LOG, logging.WARNING, "render.check.doubted", fields)
            work = partial(_run, source, Renderer(parsed, target, options.pause_s), options, once)
            try:
                anyio.run(work, backend_options=loop_options())
            except ExceptionGroup as errors:
                raise only(errors) from None
    except RenderError as error:
        end(REFUSED, str(error))
    except OSError as error:
        end(BROKEN, why_unwritten(to, error))


def _source(
    call: Call, via: list[str] | None, to: Path, *, once: bool
) -> AbstractAsyncContextManager[Source]:
    from trex_paxos.agent.render.sources import PortSource, own_listener

    if not via:
        cluster, base = call.read_cluster()
        return own_listener(cluster, call.credentials_folder(base), to.absolute(), reports=not once)
    addresses, folder = call.ports(via)
    return nullcontext(PortSource(addresses, folder))


async def _run(
    opening: AbstractAsyncContextManager[Source],
    renderer: Renderer,
    options: FileOptions,
    once: bool,
) -> None:
    import anyio

    from trex_paxos.agent.render.sources import follow
    from trex_paxos.runtime.aio.daemon_threads import call_in_thread
    from trex_paxos.runtime.system.files import read_ahead

    async def end_at_signal() -> None:
        with anyio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
            await anext(signals)
        if once:
            end(INTERRUPTED, "interrupted. Run the command again")
        tasks.cancel_scope.cancel()

    async def read_again_at_hangup() -> None:
        with anyio.open_signal_receiver(signal.SIGHUP) as signals:
            async for _ in signals:
                drop_closed_terminal()
                await call_in_thread(partial(read_ahead, options.template))
                renderer.read_again(options.template)

    async with opening as source, anyio.create_task_group() as tasks:
        tasks.start_soon(end_at_signal)
        if once:
            await _once(source, renderer, options.deadline_s)
            tasks.cancel_scope.cancel()
        else:
            tasks.start_soon(read_again_at_hangup)
            tasks.start_soon(renderer.run)
            await follow(source, renderer)


async def _once(source: Source, renderer: Renderer, deadline_s: float) -> None:
    from trex_paxos.agent.render.options import RenderError, RestoredRingsError

    async with source.following(deadline_s):
        try:
            await renderer.write(source.facts())
        except RestoredRingsError as error:
            say(f"Warning: {error}")
        except RenderError as error:
            end(REFUSED, f"The file was not written: {error}")
    try:
        await renderer.reload()
    except RenderError as error:
        end(REFUSED, f"The file is up to date, but {error}. The next run tries --then again")
    if renderer.empty_rings:
        end(REFUSED, f"The file was rendered, but {renderer.empty_rings}")
