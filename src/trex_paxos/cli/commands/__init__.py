"""The subcommands of ``trex``, which are loaded on demand so that ``trex`` starts quickly.

Start reading at COMMANDS and GROUPS, which map each command to the name of its module. A name that
contains a dot refers to an add-on's module, and is relative to ``trex_paxos``.

A module is imported, and its command is built, only when the command is looked up. ``trex --help``
imports all of these modules, so each module defers anything slow (asyncio, msgspec, the client).
Commands that end at once use ``lazy`` imports. The others import inside functions, so that they
have loaded what they need before an upgrade replaces their files.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Mapping, MutableMapping
from functools import partial
from importlib import import_module
from types import ModuleType
from typing import Any, Final

import typer
from typer.main import get_command, get_command_name, get_group
from typer.models import CommandInfo

from trex_paxos.cli.common import reports_errors
from trex_paxos.cli.conversion import convert_without_pydantic
from trex_paxos.cli.suggestions import Verbs
from trex_paxos.runtime.output.help import PlainCommand

COMMANDS: Final = {
    "init": "cluster",
    "deploy-files": "deploy_files",
    "status": "cluster",
    "doctor": "cluster",
    "listeners": "listeners",
    "txn": "txn",
    "call": "service.cli.call",
    "lock": "locks",
    "elect": "locks",
    "locks": "locks",
    "watch": "watch",
    "render": "render",
    "sql": "sql",
    "import": "demo",
    "demo": "demo",
    "dev": "demo",
}
"""Top-level commands, each with the module whose ``app`` has the command."""
GROUPS: Final = {
    "config": "config",
    "members": "members",
    "ring": "ring",
    "agent": "agent",
    "lease": "locks",
    "partitions": "partitions.cli",
    "leader": "cluster",
    "voters": "voters",
    "service": "service.cli.service",
    "shards": "service.cli.shards",
    "upgrade": "upgrade",
    "snapshot": "snapshots",
    "cert": "certs",
    "keys": "certs",
    "user": "user",
}
"""Groups of commands, each with the module that has ``NAME_app``."""
SECTIONS: Final = {
    "Get started": ("demo", "dev", "init", "deploy-files"),
    "Service discovery and routing": ("members", "ring", "agent", "render"),
    "Keys and history": ("config", "txn", "watch", "sql"),
    "Locks and leader election": ("lock", "elect", "locks", "lease"),
    "Operations": ("status", "doctor", "leader", "voters", "listeners", "snapshot", "upgrade"),
    "Security": ("cert", "keys", "user"),
    "Testing": ("import",),
    "Add-ons": ("partitions", "call", "service", "shards"),
}
"""The headings of ``trex --help``, each with its commands."""
FOLDERS: Final = ("directory", "out", "credentials")
"""The parameters that name a folder."""


class LazyCommands(MutableMapping[str, Any]):
    """The commands of a group, by name. A command's builder is called at the first lookup."""

    def __init__(self, builders: Mapping[str, Callable[[], object]]) -> None:
        self._builders = dict(builders)
        self._built: dict[str, object] = {}

    def __getitem__(self, name: str) -> object:
        if name not in self._built:
            self._built[name] = self._builders[name]()
        return self._built[name]

    def __setitem__(self, name: str, command: object) -> None:
        self._builders[name] = lambda: command
        self._built[name] = command

    def __delitem__(self, name: str) -> None:
        del self._builders[name]
        self._built.pop(name, None)

    def __iter__(self) -> Iterator[str]:
        return iter(self._builders)

    def __len__(self) -> int:
        return len(self._builders)


def _prepare(parameters: list[Any]) -> None:
    """Speed up the conversion of the parameters, and turn off typer's check that a folder is
    readable. Typer would only say "is not readable", while the command's own error says how to
    correct the permission.
    """
    for each in parameters:
        if each.name in (*FOLDERS, "folders", "config"):
            each.type_descriptor.parameter_info.readable = False
    convert_without_pydantic(parameters)


class Subcommand(PlainCommand):
    """The class of every command, unless the command names a subclass of this class."""

    def parse_args(self, ctx: Any, args: list[str]) -> Any:  # noqa: ANN401
        """Parse the words after the command's name. Returns the words that are left over. Fails
        with a usage error if ``-`` is given for a folder."""
        _prepare(self.get_params(ctx))
        rest = super().parse_args(ctx, args)
        named = [ctx.params.get(name) for name in FOLDERS] + list(ctx.params.get("folders") or ())
        if "-" in map(str, named):
            ctx.fail(
                "`-` means standard input or output, but a folder is needed here. Pass its path"
            )
        return rest


class _LazyGroup(Verbs):
    def parse_args(self, ctx: Any, args: list[str]) -> Any:  # noqa: ANN401
        _prepare(self.get_params(ctx))
        return super().parse_args(ctx, args)


class Trex(_LazyGroup):
    """The top-level group: the commands of ``__main__``, then COMMANDS and GROUPS."""

    sections = SECTIONS

    def __init__(self, **settings: Any) -> None:  # noqa: ANN401 - those of typer's group
        super().__init__(**settings)
        own = self.commands
        self.commands = LazyCommands(
            {name: partial(own.get, name) for name in own}
            | {name: partial(_load, _command_in, name, at) for name, at in COMMANDS.items()}
            | {name: partial(_load, _group_in, name, at) for name, at in GROUPS.items()}
        )


def _load(build: Callable[[ModuleType, str], object], name: str, module: str) -> object:
    if "." not in module:
        return build(import_module(f"{__name__}.{module}"), name)
    try:
        # Not with `load_add_on`, which loads the core: `trex --help` must stay quick.
        return build(import_module(f"trex_paxos.{module}"), name)
    except ModuleNotFoundError:
        from trex_paxos.add_ons import has_add_on

        if has_add_on(module):
            raise
        return _stand_in(name, module)


def _stand_in(name: str, module: str) -> object:
    """A command that takes any arguments, and says that the add-on of ``module`` is missing."""
    from trex_paxos.add_ons import FEATURES, load_add_on, package_of

    @reports_errors
    def refuse() -> None:
        load_add_on(module)

    settings = {"allow_extra_args": True, "ignore_unknown_options": True}
    text = f"Not available: this installation has no support for {FEATURES[package_of(module)]}."
    return _build(CommandInfo(name, callback=refuse, help=text, context_settings=settings))


def _command_in(module: ModuleType, name: str) -> object:
    return _builders(module.app)[name]()


def _group_in(module: ModuleType, name: str) -> object:
    app: typer.Typer = getattr(module, f"{name}_app")
    empty = copy.copy(app)
    empty.registered_commands = []
    parent = typer.Typer()
    parent.add_typer(empty, name=name, cls=_LazyGroup)
    group: Any = get_group(parent).commands[name]
    group.commands = LazyCommands(_builders(app))
    return group


def _builders(app: typer.Typer) -> dict[str, Callable[[], object]]:
    return {
        info.name or get_command_name(info.callback.__name__): partial(_build, info)
        for info in app.registered_commands
        if info.callback is not None
    }


def _build(info: CommandInfo) -> object:
    single = typer.Typer(add_completion=False)
    single.registered_commands = [copy.copy(info)]
    if info.cls is None or not issubclass(info.cls, Subcommand):
        single.registered_commands[0].cls = Subcommand
    return get_command(single)
