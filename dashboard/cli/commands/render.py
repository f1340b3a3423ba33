"""``trex render``: keep a file up to date with members and keys."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager, closing, nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from trex_paxos.dashboard.cli.common import (
    BROKEN,
    INTERRUPTED,
    REFUSED,
    USAGE,
    Call,
    ViaPorts,
    end,
    on_cluster,
)

if TYPE_CHECKING:
    from trex_paxos.dashboard.render.renderer import Renderer
    from trex_paxos.dashboard.render.sources import Source

app = typer.Typer()

TEMPLATE_BYTES_MAX: Final = 4 << 20


@app.command()
@on_cluster(deadline=30.0, json=False)
def render(
    call: Call,
    template: Annotated[Path, typer.Argument(metavar="TEMPLATE")],
    to: Annotated[
        Path,
        typer.Option(
            "--to", envvar="TREX_RENDER_TO", metavar="FILE",
            help="The file to write. It keeps its mode and owner. A symbolic link is followed.",
        ),
    ],
    once: Annotated[bool, typer.Option("--once", help="Write the file and end.")] = False,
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
            help="A shell command to run after each change of FILE. It is tried until it succeeds, "
            "also after a restart.",
        ),
    ] = None,
    via: ViaPorts = None,
    allow_empty: Annotated[
        bool,
        typer.Option(
            "--allow-empty", envvar="TREX_RENDER_ALLOW_EMPTY",
            help="Write the file even if a list of members, or the whole text, is empty.",
        ),
    ] = False,
) -> None:  # fmt: skip
    """Keep a file up to date with members and keys, from a Jinja2 template.

    The template sees `serving(RING)`, the members that get requests; `members(RING)`, all of them;
    and `config`, the value of each key. Members are sorted by id, and have id, address, host, port,
    ip (the host, unless that is a name), zone, weight, state and attributes.

    A member is left out, with a warning, if the template reads text of it that is not one plain
    word, or prints a field that it lacks. The values of keys are written as they are.

    After any error the last good file stays. --deadline limits each command, and the wait of --once
    for the cluster. --once ends with 1 if the template or a command fails, with 3 if the file
    cannot be written, and with 4 if the voters do not confirm the state.
    """
    for flag, command in (("--check", check), ("--then", then)):
        if command is not None and not command.strip():
            end(USAGE, f"{flag} is empty. Give a command, or omit {flag}")
    import anyio

    from trex_paxos.dashboard.render.renderer import LOG, Renderer, why_unwritten
    from trex_paxos.dashboard.render.target import TargetFile
    from trex_paxos.dashboard.render.template import FileTemplate, RenderError
    from trex_paxos.runtime.aio.loop_thread import loop_options
    from trex_paxos.runtime.files import is_standard
    from trex_paxos.runtime.logs import log_to_stderr
    from trex_paxos.runtime.process import only

    if is_standard(to):
        end(USAGE, "--to needs a file, because the file is replaced whole. Give a path")
    try:
        parsed = FileTemplate(_read(template), str(template), allow_empty=allow_empty)
        if to.exists() and template.exists() and to.samefile(template):
            end(USAGE, "--to names the template itself. Give another file")
        source = _source(call, via, to, once=once)
        with closing(TargetFile(to, check, then, call.deadline_s)) as target:
            log_to_stderr(LOG)
            work = partial(_run, source, Renderer(parsed, target), once, call.deadline_s)
            try:
                anyio.run(work, backend_options=loop_options())
            except ExceptionGroup as errors:
                raise only(errors) from None
    except RenderError as error:
        end(REFUSED, str(error))
    except OSError as error:
        end(BROKEN, why_unwritten(to, error))


def _read(template: Path) -> str:
    from trex_paxos.runtime.files import read_file

    try:
        return read_file(template, TEMPLATE_BYTES_MAX).decode("utf-8-sig")
    except OSError as error:
        end(REFUSED, f"{template} cannot be read: {error.strerror or error}")
    except UnicodeDecodeError:
        end(REFUSED, f"{template} is not text in UTF-8")


def _source(
    call: Call, via: list[str] | None, to: Path, *, once: bool
) -> AbstractAsyncContextManager[Source]:
    from trex_paxos.dashboard.render.sources import PortSource, own_listener

    if not via:
        cluster, base = call.read_cluster()
        return own_listener(cluster, call.credentials_folder(base), to.absolute(), reports=not once)
    addresses, folder = call.ports(via)
    return nullcontext(PortSource(addresses, folder))


async def _run(
    opening: AbstractAsyncContextManager[Source], renderer: Renderer, once: bool, deadline_s: float
) -> None:
    import signal

    import anyio

    from trex_paxos.dashboard.render.sources import follow

    async def end_at_signal() -> None:
        with anyio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
            await anext(signals)
        if once:
            end(INTERRUPTED, "interrupted. Run the command again")
        tasks.cancel_scope.cancel()

    async with opening as source, anyio.create_task_group() as tasks:
        tasks.start_soon(end_at_signal)
        if once:
            await _once(source, renderer, deadline_s)
            tasks.cancel_scope.cancel()
        else:
            tasks.start_soon(renderer.run)
            await follow(source, renderer)


async def _once(source: Source, renderer: Renderer, deadline_s: float) -> None:
    from trex_paxos.dashboard.render.template import RenderError

    async with source.following(deadline_s):
        try:
            await renderer.write(source.facts())
        except RenderError as error:
            end(REFUSED, f"The file was not written: {error}")
    try:
        await renderer.reload()
    except RenderError as error:
        end(REFUSED, f"The file is up to date, but {error}. The next run tries --then again")
