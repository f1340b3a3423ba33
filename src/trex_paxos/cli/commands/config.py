"""Commands for configuration keys: ``trex config``."""

from __future__ import annotations

import sys
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from trex_paxos.cli import etcd_options
from trex_paxos.cli.common import (
    REFUSED,
    STANDARD_INPUT,
    USAGE,
    Call,
    FromFile,
    Key,
    Local,
    end,
    given_value,
    on_cluster,
    output,
    say,
    say_read_limit,
)
lazy from trex_paxos.cli.edits import carry_out, refusals, why_keys_move
lazy from trex_paxos.cli.keyfiles import bulk, consul_etcd, formats
lazy from trex_paxos.client import Client
lazy from trex_paxos.core.metadata.commands import ConfigEntry, text_bytes, text_or_bytes
lazy from trex_paxos.health.fmt import entry_row, plural, visible

SHOWN_CHARS_MAX: Final = 1000
"""After a write, the table shows only the size of a value with more characters than this."""

config_app = typer.Typer(help="Read and write the key-value store.", no_args_is_help=True)

DryRun = Annotated[
    bool,
    typer.Option(
        "--dry-run",
        envvar="TREX_CONFIG_DRY_RUN",
        help="Only show what would change. Exit code: 0 if nothing would, 1 if something would, 2 "
        "or higher after an error, like `diff`.",
    ),
]
NoDryRun = Annotated[bool, typer.Option("--dry-run", envvar="TREX_CONFIG_DRY_RUN", hidden=True)]
"""For the commands that have no dry run, and must not write when one is expected."""
Lease = Annotated[
    int,
    typer.Option(
        "--lease",
        min=0,
        help="Attach KEY to this lease, so that it is deleted when the lease expires. Without a "
        "lease, KEY becomes permanent, even if it had one.",
    ),
]
_PARTIAL_NAMES: Final = (
    "Also remove keys in which --prefix matches only part of a name, such as app-dev/a for the "
    "prefix app."
)


@config_app.command("put")
@on_cluster()
def config_put(
    call: Call,
    key: Key,
    value: Annotated[
        str | None, typer.Argument(metavar="VALUE", help="`-`: read it from standard input.")
    ] = None,
    file: FromFile = None,
    lease: Lease = 0,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Change the tokens_per_weight of a ring that has members. Most of the ring's keys "
            "then get other owners immediately.",
        ),
    ] = False,
    dry_run: NoDryRun = False,
) -> None:
    """Write VALUE at KEY.

    A value from standard input or a file may be a secret, so the output shows only its size. A
    pipe that is empty or has only a line break is rejected. To store an empty VALUE, pass ''.

    A VALUE that begins with a dash comes after `--`: trex config put KEY -- -5
    """
    _refuse_dry_run("put", dry_run=dry_run)
    given = _given(value, file)
    if given is None:
        end(
            USAGE,
            "VALUE is missing. Give it, or `-` for standard input, or --file FILE. If it begins "
            f"with a dash, put `--` before it: trex config put {key} -- -5",
        )

    async def work(client: Client) -> None:
        if not force:
            await _keep_tokens(client, key, given)
        done = await client.put(key, given, lease=lease)
        _show_written(call, key, given, done.slot, is_argument=value not in (None, STANDARD_INPUT))

    call.run(work)


async def _keep_tokens(client: Client, key: str, value: str | bytes | None) -> None:
    """Exit if giving ``key`` this ``value`` (None: deleting it) would move a ring's keys."""
    if not key.endswith("/tokens_per_weight"):  # other writes need no read, and no further module
        return
    if why := await why_keys_move(client, [bulk.Edit(key, await client.get(key), value)]):
        end(REFUSED, f"Nothing was changed, because {why}")


def _refuse_dry_run(command: str, *, dry_run: bool) -> None:
    if dry_run:
        end(
            USAGE,
            f"`trex config {command}` has no dry run, so nothing was changed. To write, unset "
            "TREX_CONFIG_DRY_RUN and omit --dry-run. To preview, use `trex config apply --dry-run`",
        )


def _given(value: str | None, file: Path | None) -> str | bytes | None:
    """VALUE or the content of --file, byte for byte. Warns if it begins like UTF-16. None if
    neither is given."""
    given = given_value("VALUE", value, file)
    if isinstance(given, bytes) and given.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
        typer.echo(
            "VALUE begins like text in UTF-16. It is stored as raw bytes, and clients will not "
            "read it as text. To store text, save the file as UTF-8",
            err=True,
        )
    return given


def _show_written(
    call: Call, key: str, value: str | bytes | None, slot: int, *, is_argument: bool
) -> None:
    """Show the result of a write. A value that was not an argument is shown only by its size."""
    shown: dict[str, object]
    if value is None or (is_argument and (call.as_json or len(value) <= SHOWN_CHARS_MAX)):
        shown = {"value": value}
    elif call.as_json:
        shown = {"bytes": text_bytes(value)}
    else:
        shown = {"value": f"({plural(text_bytes(value), 'byte')})"}
    call.show([{"key": key, **shown, "slot": slot}])


def _show(call: Call, entries: Iterable[ConfigEntry], empty: str = "") -> None:
    call.show([entry_row(entry, call.as_json) for entry in entries], empty)


@config_app.command("get")
@on_cluster(only_reads=True)
async def config_get(
    client: Client,
    call: Call,
    key: Key,
    raw: Annotated[
        bool,
        typer.Option(
            "--raw",
            envvar="TREX_RAW",
            help="Print the value alone, byte for byte, without a newline. At a terminal, "
            "control characters are escaped.",
        ),
    ] = False,
    local: Local = False,
) -> None:
    """Show the value of KEY and the slot that wrote it."""
    entry = await client.get(key, linearizable=not local)
    if entry is None:
        end(REFUSED, f"There is no key {key!r}")
    if raw:
        with output():
            sys.stdout.buffer.write(_escaped(entry.raw) if sys.stdout.isatty() else entry.raw)
    else:
        _show(call, [entry])


def _escaped(value: bytes) -> bytes:
    return "\t".join(map(visible, value.decode(errors="backslashreplace").split("\t"))).encode()


@config_app.command("delete")
@on_cluster()
def config_delete(
    call: Call,
    key: Annotated[str | None, typer.Argument(metavar="KEY")] = None,
    prefix: Annotated[
        str | None,
        typer.Option(
            "--prefix",
            envvar="TREX_CONFIG_DELETE_PREFIX",
            help="Remove all keys that begin with PREFIX.",
            metavar="PREFIX",
        ),
    ] = None,
    dry_run: DryRun = False,
    force: Annotated[bool, typer.Option("--force", help=_PARTIAL_NAMES)] = False,
) -> None:
    """Remove KEY, or all keys that begin with --prefix PREFIX.

    With --prefix, the removed keys are shown as in `trex config apply`, and a key that another
    client changes meanwhile is kept. If the removal is interrupted, run the same command again to
    continue. Keys on a lease are removed too.
    """
    if (key is None) == (prefix is None):
        end(USAGE, "Pass either a KEY, or --prefix PREFIX to delete all keys with that prefix")
    if key is None or dry_run:
        from trex_paxos.cli.edits import carry_out, preview_removal, refusals

        _not_empty(prefix)
        with refusals(USAGE if dry_run else REFUSED):
            if key is None:
                carry_out(call, {}, prefix, dry_run=dry_run, force=force)
            else:
                preview_removal(call, key)
        return

    async def work(client: Client) -> None:
        await _keep_tokens(client, key, None)
        done = await client.delete(key)
        call.show([{"key": key, "slot": done.slot}])

    call.run(work)


@config_app.command("cas")
@on_cluster()
def config_cas(
    call: Call,
    key: Key,
    value: Annotated[
        str | None,
        typer.Argument(metavar="VALUE", help="`-`: read it from standard input."),
    ] = None,
    slot: Annotated[
        int,
        typer.Option(
            "--slot",
            envvar="TREX_CONFIG_CAS_SLOT",
            min=0,
            help="The slot that wrote the key last, as `trex config get` shows it (0: there is no "
            "such key yet).",
        ),
    ] = 0,
    file: FromFile = None,
    lease: Lease = 0,
    delete: Annotated[
        bool, typer.Option("--delete", help="Remove KEY instead of writing a value.")
    ] = False,
    dry_run: NoDryRun = False,
) -> None:
    """Write VALUE at KEY, or remove KEY, only if KEY has not changed since --slot.

    A value from standard input or a file may be a secret, so the output shows only its size.

    A VALUE that begins with a dash comes after `--`: trex config cas KEY --slot 7 -- -5
    """
    _refuse_dry_run("cas", dry_run=dry_run)
    if delete and (value, file, lease) != (None, None, 0):
        end(USAGE, "--delete removes the key, so it takes no VALUE, --file or --lease")
    given = _given(value, file)
    if given is None and not delete:
        end(
            USAGE,
            "VALUE is missing. Pass it, or `-` for standard input, or --file FILE. To remove the "
            "key, pass --delete",
        )

    async def work(client: Client) -> None:
        await _keep_tokens(client, key, given)
        done = await client.cas(key, slot, given, lease=lease)
        _show_written(call, key, given, done.slot, is_argument=value not in (None, STANDARD_INPUT))

    call.run(work)


@config_app.command("list")
@on_cluster(only_reads=True)
async def config_list(
    client: Client,
    call: Call,
    prefix: Annotated[str, typer.Argument(metavar="PREFIX")] = "",
    local: Local = False,
) -> None:
    """List the keys that begin with PREFIX, with their values."""
    entries = await client.list(prefix, linearizable=not local)
    nothing = f"No key begins with {prefix!r}" if prefix else "There are no keys"
    say_read_limit(client, prefix)
    _show(call, entries, nothing)


# --- many keys at once --------------------------------------------------------------------------

File = Annotated[Path, typer.Argument(metavar="FILE", help="`-`: read it from standard input.")]


@config_app.command("export")
@on_cluster(json=False)
def config_export(
    call: Call,
    prefix: Annotated[
        str,
        typer.Option(
            "--prefix",
            envvar="TREX_CONFIG_EXPORT_PREFIX",
            help="Only the keys that begin with PREFIX.",
            metavar="PREFIX",
        ),
    ] = "",
    format_: Annotated[
        str,
        typer.Option("--format", envvar="TREX_CONFIG_EXPORT_FORMAT", help="toml, json or yaml."),
    ] = "toml",
    local: Local = False,
) -> None:
    """Print all keys and values as a file that `trex config apply` reads.

    The cluster's internal keys (those that begin with trex/, the progress of imports, and plans of
    the ring) are left out, unless --prefix selects them. The keys of etcd's clients below
    trex/bytes/ are included. Keys on a lease are left out, because a copy would never expire. Slots
    and versions are not exported, and neither are the owners, workers and assignments of partition
    groups.
    """
    _check_format(format_, formats.FORMATS)

    async def work(client: Client) -> None:
        entries = await client.list(prefix, linearizable=not local)
        say_read_limit(client, prefix)
        exported = bulk.exported(entries, prefix)
        if leased := [each.key for each in exported if each.lease]:
            say(bulk.skipped_note(leased))
        values = {each.key: text_or_bytes(each.raw) for each in exported if not each.lease}
        with output():
            for piece in formats.written(values, format_):
                sys.stdout.buffer.write(piece.encode())

    call.run(work)


@config_app.command("apply")
@on_cluster()
def config_apply(
    call: Call,
    file: File,
    prune: Annotated[
        bool,
        typer.Option(
            "--prune",
            envvar="TREX_CONFIG_APPLY_PRUNE",
            help="Also remove the keys that are not in FILE. Needs --prefix, or --force to prune "
            "the whole cluster. The rings' settings are kept, unless --prefix begins with ring/.",
        ),
    ] = False,
    prefix: Annotated[
        str | None,
        typer.Option(
            "--prefix",
            envvar="TREX_CONFIG_APPLY_PREFIX",
            help="Change only keys that begin with PREFIX. FILE is rejected if it contains other "
            "keys.",
            metavar="PREFIX",
        ),
    ] = None,
    dry_run: DryRun = False,
    force: Annotated[
        bool,
        typer.Option("--force", help=f"{_PARTIAL_NAMES} Without --prefix, allow --prune."),
    ] = False,
    format_: Annotated[
        str | None,
        typer.Option(
            "--format",
            envvar="TREX_CONFIG_APPLY_FORMAT",
            help="toml, json, yaml, env or properties (default: inferred from the file name, or "
            "else JSON or TOML if the content is unambiguous).",
        ),
    ] = None,
    document: Annotated[
        int | None,
        typer.Option(
            "--document",
            envvar="TREX_CONFIG_APPLY_DOCUMENT",
            min=1,
            help="Read only this document of a YAML file, counted from 1 (default: all).",
        ),
    ] = None,
) -> None:
    """Show how the keys and values in FILE differ from those in the cluster, then write them.

    Values are shown only on a terminal or with --json.

    A table in FILE stands for the keys that begin with its name and a slash. Values are text:
    numbers, true and false are stored as written in FILE, and a list is stored as JSON.

    YAML aliases and merge keys are expanded, and tags such as !Ref are rejected. In a .env file,
    ${NAME} expands to the value from an earlier line, except in single quotes. In a .properties
    file, dots in keys are kept. To write bytes in TOML, use { value = [], value_base64 = "..." }.

    A key on a lease belongs to a running program, so it is neither overwritten nor pruned.

    A key that another client has changed since the comparison is not overwritten. Up to 2,048 keys
    and 1 MiB in total are written atomically. If there are more, or keys below trex/bytes/, the
    keys are written in parts. If that is interrupted, run the same command again to complete it.

    TOML integers are stored in decimal. To keep a value such as 0o644 as written, put it in quotes.
    """
    if format_ is not None:
        _check_format(format_, formats.READ_FORMATS)
    _not_empty(prefix)
    with refusals(USAGE if dry_run else REFUSED):
        name, text = formats.read_text(file)
        wanted = formats.read(text, format_, name, document=document, remark=say)
        outside = [key for key in wanted if not key.startswith(prefix or "")]
        if outside:
            raise formats.FileFaultError(
                f"{name} names keys that do not begin with {prefix!r}: {formats.listed(outside)}. "
                "Remove them, or use a different --prefix"
            )
        if prune and not wanted:
            raise formats.FileFaultError(
                f"{name} contains no keys, so --prune would remove all the keys that it covers. "
                "If you mean to do that, use `trex config delete --prefix PREFIX`"
            )
        if prune and prefix is None and not force:
            why = (
                "--prune needs --prefix or --force, because it would remove every key in the "
                f"cluster that is not in {name}, including those of other applications"
            )
            if not dry_run:
                raise formats.FileFaultError(f"{why}. Nothing was changed")
            say(f"Warning: without --dry-run, {why}")

        goes = (prefix or "") if prune else None
        carry_out(call, wanted, goes, dry_run=dry_run, force=force)


@config_app.command("import")
@on_cluster()
def config_import(
    call: Call,
    file: Annotated[
        Path | None, typer.Argument(metavar="FILE", help="`-`: read it from standard input.")
    ] = None,
    format_: Annotated[
        str | None,
        typer.Option(
            "--format",
            envvar="TREX_CONFIG_IMPORT_FORMAT",
            help="The format of FILE: consul (the output of `consul kv export`) or etcd (the "
            "output of `etcdctl get --prefix PREFIX -w json`).",
        ),
    ] = None,
    skip_binary: Annotated[
        bool,
        typer.Option(
            "--skip-binary",
            envvar="TREX_CONFIG_IMPORT_SKIP_BINARY",
            help="Leave out the keys and values of FILE that are not UTF-8 text, and list those "
            "keys.",
        ),
    ] = False,
    dry_run: DryRun = False,
    from_etcd: etcd_options.FromEtcd = None,
    overwrite: etcd_options.Overwrite = False,
    prune: etcd_options.Prune = False,
    keep_others: etcd_options.KeepOthers = False,
    allow_lower_revisions: etcd_options.AllowLowerRevisions = False,
    cacert: etcd_options.Cacert = None,
    cert: etcd_options.Cert = None,
    key: etcd_options.CertKey = None,
    insecure_skip_tls_verify: etcd_options.SkipVerify = False,
    user: etcd_options.User = None,
    password: etcd_options.Password = None,
    users: etcd_options.UsersFile = None,
) -> None:
    """Copy a running etcd, or write the keys and values that Consul or etcd exported to FILE.

    --from-etcd copies all keys and leases, and writes nothing to etcd. A later run copies the
    difference, deletions too. The exit code is 0 only if both sides are equal, and etcd has not
    changed since the copy. The import stops at keys that it has not written itself, unless an
    option says what to do with them.

    With FILE, the command shows and writes the difference like `trex config apply`, and removes
    nothing. Keys and values that are not UTF-8 text are written too, unless --skip-binary leaves
    them out. Keys that were on a lease in etcd, and the keys of Consul's locks and semaphores, are
    skipped, because they would never expire.
    """
    if from_etcd is None:
        if file is None or format_ is None:
            end(USAGE, "Give a FILE and its --format, or --from-etcd URL")
        if overwrite or prune or keep_others or allow_lower_revisions or users:
            end(
                USAGE,
                "--overwrite, --prune, --keep-others, --allow-lower-revisions and --users are only "
                "for --from-etcd",
            )
        _import_file(call, file, format_, skip_binary=skip_binary, dry_run=dry_run)
        return
    if file is not None or skip_binary:
        end(USAGE, "--from-etcd copies all keys of etcd. Leave out FILE and --skip-binary")
    if prune and keep_others:
        end(USAGE, "Give --prune or --keep-others, not both")
    if TYPE_CHECKING:
        from trex_paxos.etcd.cli import move, move_users
        from trex_paxos.etcd.importer import difference, source
    else:
        from trex_paxos.add_ons import (
            AddOnModule,  # it loads the core, which `--help` does not need
        )

        move, move_users = AddOnModule("etcd.cli.move"), AddOnModule("etcd.cli.move_users")
        difference = AddOnModule("etcd.importer.difference")
        source = AddOnModule("etcd.importer.source")

    permits = difference.Permits(overwrite, prune, keep_others, allow_lower_revisions)
    login = etcd_options.login_of(user, password)
    access = source.EtcdAccess(from_etcd, cacert, cert, key, insecure_skip_tls_verify, *login)
    if users is not None:
        move_users.move_users(access, users, dry_run=dry_run)
    move.move(call, access, permits, dry_run=dry_run)


def _import_file(call: Call, file: Path, format_: str, *, skip_binary: bool, dry_run: bool) -> None:
    _check_format(format_, consul_etcd.FORMATS)
    with refusals(USAGE if dry_run else REFUSED):
        name, text = formats.read_text(file)
        exported = consul_etcd.read(text, format_, name)
        for remark in exported.remarks:
            say(remark)
        values = exported.values
        if skip_binary:
            values = {key: value for key, value in values.items() if isinstance(value, str)}
            left_out = [*exported.unnamed, *(exported.values.keys() - values.keys())]
            if left_out:
                named = formats.listed(sorted(left_out), len(left_out))
                say(f"Left out, because they are not text: {named}")
        elif exported.unnamed:
            say(
                "These keys are not text in UTF-8, so they go below trex/bytes/, in hexadecimal: "
                f"{formats.listed(exported.unnamed)}. --skip-binary leaves them out"
            )
            values = formats.unique([*values.items(), *exported.by_hex.items()])
        carry_out(call, values, None, dry_run=dry_run)


def _check_format(given: str, known: tuple[str, ...]) -> None:
    if given not in known:
        end(USAGE, f"--format must be {', '.join(known[:-1])} or {known[-1]}, not {given!r}")


def _not_empty(prefix: str | None) -> None:
    """Refuse an empty prefix, which may come from an unset shell variable."""
    if prefix == "":
        end(USAGE, "--prefix is empty, so it would match every key. Pass a non-empty prefix")
