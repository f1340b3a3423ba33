"""Suggests what the user may have meant after typing an unknown subcommand or option."""

from __future__ import annotations

from typing import Any, Final

import typer
from typer.core import TyperGroup

from trex_paxos.runtime.output.help import PlainGroup, UsageError

MEANT: Final = {
    "get": ("config get",),
    "show": ("config get", "status"),
    "put": ("config put",),
    "set": ("config put",),
    "write": ("config put",),
    "cas": ("config cas",),
    "delete": ("config delete", "members leave"),
    "del": ("config delete", "members leave"),
    "rm": ("config delete", "members leave"),
    "remove": ("config delete", "members leave", "lease revoke", "voters remove"),
    "apply": ("config apply",),
    "export": ("config export",),
    "ls": ("config list", "members list", "lease list"),
    "list": ("config list", "members list", "lease list"),
    "add": ("members join", "config put", "voters add"),
    "replace": ("voters replace", "ring replace"),
    "voter": ("voters",),
    "join": ("members join", "ring join"),
    "leave": ("members leave", "ring leave"),
    "move": ("ring move",),
    "update": ("members update",),
    "member": ("members list",),
    "nodes": ("status", "members list"),
    "node": ("status", "members list"),
    "health": ("status", "doctor"),
    "info": ("status",),
    "ping": ("status",),
    "check": ("doctor",),
    "grant": ("lease grant",),
    "renew": ("lease renew",),
    "revoke": ("lease revoke", "cert revoke"),
    "owner": ("ring owner",),
    "handover": ("leader handover",),
    "issue": ("cert issue",),
    "backup": ("snapshot save",),
    "restore": ("snapshot restore",),
    "rotate": ("keys rotate",),
    "shard": ("shards",),
    "partition": ("partitions",),
    "workers": ("partitions",),
    "rebalance": ("shards balance",),
    "query": ("sql",),
    "select": ("sql",),
}
"""Words that users may try, and the TRex commands that do what they want."""
PROGRAMS: Final = {
    "run": "Start a voter with `trex-voter run`, a listener with `trex-listener run`",
    "start": "Start a voter with `trex-voter run`, a listener with `trex-listener run`",
    "format": "Format the journal of a voter with `trex-voter format`",
    "dash": "The dashboard is the command `trex-dash`",
    "dashboard": "The dashboard is the command `trex-dash`",
    "top": "The dashboard is the command `trex-dash`",
}
"""Words that users may try for tasks of the other TRex programs, with advice for each."""


class Verbs(PlainGroup):
    """A group of subcommands that adds advice to usage errors."""

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:  # noqa: ANN401
        """Find the subcommand, or fail with a suggestion."""
        word = args[0]
        if self.get_command(ctx, word) is None and not ctx.resilient_parsing:
            here = ctx.command_path.partition(" ")[2]
            if here == "partitions":
                advice = f"To see a group, use `trex partitions show {word}`"
                ctx.fail(f"There is no `{ctx.command_path} {word}`. {advice}")
            meant = MEANT.get(word, ())
            meant = tuple(each for each in meant if here and each.startswith(f"{here} ")) or meant
            if meant:
                verbs = " or ".join(f"`trex {each}`" for each in meant)
                ctx.fail(f"There is no `{ctx.command_path} {word}`. Use {verbs}")
            if word in PROGRAMS:
                ctx.fail(f"There is no `{ctx.command_path} {word}`. {PROGRAMS[word]}")
        return super().resolve_command(ctx, args)

    def parse_args(self, ctx: Any, args: list[str]) -> Any:  # noqa: ANN401
        """Parse the options between the name of this group and the subcommand. The error for an
        unknown option gets the advice to put options after the subcommand."""
        try:
            return super().parse_args(ctx, args)
        except UsageError as error:
            if _is_no_option(error):
                advice = f"Put options after the verb: {ctx.command_path} VERB ..."
                error.message = f"{error.message.rstrip('.')}. {advice}"
            raise

    def invoke(self, ctx: Any) -> Any:  # noqa: ANN401
        """Run the subcommand. If an unknown option may be a value, explain how to pass a value."""
        try:
            return super().invoke(ctx)
        except UsageError as error:
            if ctx.parent is None and _is_no_option(error) and error.ctx is not None:
                error.message = error.message.rstrip(".") + _advice(error.ctx, error.option_name)
            if not error.message.replace("\n", "").isprintable() and _quotes_arguments(error):
                from trex_paxos.health.fmt import visible

                error.message = visible(error.message)
            raise


def _is_no_option(error: Exception) -> bool:
    return type(error).__name__ == "NoSuchOption"


def _quotes_arguments(error: Exception) -> bool:
    return type(error).__name__ != "NoArgsIsHelpError"  # this error's message is the help


def _advice(at: typer.Context, option: str) -> str:
    arguments = [each for each in at.command.params if each.param_type_name == "argument"]
    if isinstance(at.command, TyperGroup) or not arguments:
        return ""
    *names, value = [str(each.metavar or each.name).strip("[]") for each in arguments]
    if option.startswith("--") or option[1:].isdecimal():
        value = option  # of "-Xmx2g", only "-X" is known here
    example = " ".join([at.command_path, *names, "--", value])
    return f". If it is a value and not an option, put -- before it: {example}"
