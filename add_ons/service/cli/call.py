"""``trex call``: call a method of the cluster's service, without the service's class.

The cluster knows the signatures, and turns the words of the command line into arguments.
"""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, Annotated, Any, NoReturn

import typer

from trex_paxos.cli.commands import Subcommand
from trex_paxos.cli.common import (
    INTERRUPTED,
    REFUSED,
    USAGE,
    Call,
    end,
    on_cluster,
    outcome_text,
    output,
)
from trex_paxos.service.cli.groups import read_groups

if TYPE_CHECKING:
    from trex_paxos.core.metadata.calls import MethodSummary
    from trex_paxos.core.wire.messages import Answer, Outcome
    from trex_paxos.service.shards.groups import ShardGroup

app = typer.Typer()


class _CallCommand(Subcommand):
    """Parses an unknown ``--NAME VALUE`` as a named argument, and ``-5`` as a value."""

    def parse_args(self, ctx: Any, args: list[str]) -> Any:  # noqa: ANN401
        own = {flag: each for each in self.get_params(ctx) for flag in each.opts if flag[0] == "-"}
        options: list[str] = []
        values: list[str] = []
        words = iter(args)
        for word in words:
            flag, equals, value = word.partition("=")
            if word == "--":
                values += words
            elif flag == "--group" and (file := value if equals else next(words, None)) is not None:
                is_file = file.endswith(".toml") or (not values and os.path.exists(file))  # noqa: PTH110 - never raises
                options.append(f"--group={file}" if is_file else f"--arg=group={file}")
            elif flag in own and (equals or getattr(own[flag], "is_flag", False)):
                options.append(word)
            elif not word.startswith("--"):
                values.append(word)
            else:
                given = value if equals else next(words, None)
                if given is None or (not equals and given in own):
                    if flag in own:
                        ctx.fail(f"{flag} needs a value")
                    ctx.fail(
                        f"No such option: {flag}. If it names an argument, give its value after "
                        "it. If it is a value, put -- before it"
                    )
                name = flag[2:].replace("-", "_")
                options.append(f"{flag}={given}" if flag in own else f"--arg={name}={given}")
        return super().parse_args(ctx, [*options, "--", *values])


@app.command("call", cls=_CallCommand)
@on_cluster(groups=True)
def call_(
    call: Call,
    method: Annotated[str | None, typer.Argument(metavar="[METHOD]")] = None,
    arguments: Annotated[list[str] | None, typer.Argument(metavar="[ARGUMENT]...")] = None,
    named: Annotated[
        list[str] | None,
        typer.Option(
            "--arg",
            metavar="NAME=VALUE",
            help="An argument by name. `--NAME VALUE` is the same, if that is no option of this "
            "command.",
        ),
    ] = None,
) -> None:
    """Call a method of a service, which is a Python class that the voters replicate. Without
    METHOD, list the methods.

    Each argument is read by its annotation: text, dates and enums as they are, anything else as
    JSON. For example: trex call deposit ann --amount 5

    For a sharded service, name each group with --group. After METHOD, a value of --group that does
    not end in .toml is the method's argument. A query without a key prints a list of 256 answers.

    Exit code 1: the call was refused, or the method raised an exception.
    """
    import anyio

    from trex_paxos.core.machine import SERVICE_PREFIX
    from trex_paxos.service.shards.groups import open_groups

    by_name = _by_name(named or [])
    if method is None and by_name:
        end(USAGE, f"--{next(iter(by_name))} is no option. For an argument, name a method first")

    files, outcome = read_groups(call), outcome_text(False)

    async def run() -> None:
        nonlocal outcome
        async with open_groups(files, SERVICE_PREFIX, call.deadline_s) as groups:
            try:
                await _call(groups, call, method, tuple(arguments or ()), by_name)
            except anyio.get_cancelled_exc_class():
                outcome = outcome_text(any(group.driver.uncertain for group in groups))
                raise
            outcome = ""

    try:
        anyio.run(run)
    except KeyboardInterrupt:
        end(INTERRUPTED, f"interrupted. {outcome}" if outcome else "interrupted")


def _by_name(named: list[str]) -> dict[str, str]:
    texts = {}
    for each in named:
        name, equals, text = each.partition("=")
        if not equals:
            end(USAGE, f"--arg takes NAME=VALUE, not {each!r}")
        if name in texts:
            end(USAGE, f"The argument {name!r} is given twice")
        texts[name] = text
    return texts


async def _call(
    groups: list[ShardGroup],
    call: Call,
    name: str | None,
    texts: tuple[str, ...],
    named: dict[str, str],
) -> None:
    import anyio
    import msgspec

    from trex_paxos.client import Failed, Rejected
    from trex_paxos.core.metadata import calls
    from trex_paxos.service.proxies import returned

    ends = anyio.current_time() + call.deadline_s
    driver = (await _first_to_answer(groups)).driver
    describe = calls.encode_request(calls.ServiceDescribe())
    described = await driver.query(describe, deadline_s=ends - anyio.current_time())
    methods = msgspec.msgpack.decode(
        returned(described, "describe"), type=list[calls.MethodSummary]
    )
    if name is None:
        call.show([_row(each, as_json=call.as_json) for each in methods])
        return
    method = next((each for each in methods if each.name == name.replace("-", "_")), None)
    if method is None:
        _unknown(name, [each.name for each in methods])
    parse = calls.encode_request(calls.ServiceParse(method.name, texts, named))
    parsed = await driver.query(parse, deadline_s=ends - anyio.current_time())
    try:
        request = returned(parsed, name)
    except Rejected as error:
        end(USAGE, f"{error.detail}. Nothing was called")
    reply = await _send(groups, request, ends, is_command=method.is_command)
    try:
        if isinstance(reply, list):
            result = msgspec.msgpack.encode([msgspec.Raw(returned(each, name)) for each in reply])
        else:
            result = returned(reply, name)
    except Failed as error:
        end(REFUSED, f"{name} raised {error.detail}{': ' if error.message else ''}{error.message}")
    _print(result, as_json=call.as_json)


async def _first_to_answer(groups: list[ShardGroup]) -> ShardGroup:
    """A group of the sharded service that can describe the methods.

    Raises the first group's error if all fail.
    """
    import asyncio

    if len(groups) == 1:
        return groups[0]
    asking = {asyncio.create_task(group.ask()): group for group in groups}
    for task in asking:
        task.add_done_callback(lambda done: done.cancelled() or done.exception())
    left = set(asking)
    while left:  # the other requests end when their drivers close
        done, left = await asyncio.wait(left, return_when=asyncio.FIRST_COMPLETED)
        if answered := [task for task in done if task.exception() is None]:
            return asking[answered[0]]
    raise next(iter(asking)).exception() or AssertionError


async def _send(
    groups: list[ShardGroup], request: bytes, ends: float, *, is_command: bool
) -> Outcome | Answer | list[Answer]:
    """Send a call to the only cluster or, if sharded, to the groups with the call's buckets.

    Returns the reply, or each bucket's reply for a query without a shard key. ``ends`` is the
    deadline on the event loop's clock.
    """
    import anyio

    from trex_paxos.core.cluster import ConfigError
    from trex_paxos.core.metadata.calls import Declined, decode_call_result, decode_request
    from trex_paxos.service.shards.router import Router

    if len(groups) == 1 and getattr(decode_request(request), "bucket", None) is None:
        send = groups[0].driver.submit if is_command else groups[0].driver.query
        reply = await send(request, deadline_s=ends - anyio.current_time())
        if is_command or not isinstance(decode_call_result(reply.body), Declined):
            return reply
        try:  # a sharded class declines a query without a bucket
            await groups[0].ask(ends - anyio.current_time())
        except ConfigError:
            return reply
    router = Router(groups)
    return await (router.submit if is_command else router.query)(
        request, ends - anyio.current_time()
    )


def _row(method: MethodSummary, *, as_json: bool) -> dict[str, object]:
    kind = "command" if method.is_command else "query"
    shown = {"method": method.name, "signature": method.signature}
    if not as_json:
        shown = {"method": method.name + method.signature}
    return {**shown, "kind": kind, "level": method.level, "summary": method.summary}


def _unknown(name: str, names: list[str]) -> NoReturn:
    from difflib import get_close_matches

    close = " or ".join(get_close_matches(name, names, 2))
    guess = f"Did you mean {close}? " if close else ""
    end(USAGE, f"The service has no method {name!r}. {guess}`trex call` lists its methods")


def _print(result: bytes, *, as_json: bool) -> None:
    """Print a result as JSON.

    Without ``as_json``, print a string unquoted, and nothing for None.
    """
    import json

    import msgspec

    from trex_paxos.health.fmt import json_line, visible
    from trex_paxos.service.values.for_callers.results import json_of_result

    is_terminal = sys.stdout.isatty()
    text = json_line(msgspec.Raw(json_of_result(result)), for_terminal=is_terminal)
    if not as_json and text == "null":
        return
    if not as_json and text.startswith('"'):
        text = visible(json.loads(text)) if is_terminal else json.loads(text)
    with output():
        print(text)
