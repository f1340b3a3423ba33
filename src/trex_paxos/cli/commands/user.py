"""``trex user``: manage who may call a listener's HTTP and etcd APIs, by editing the file that the
listener reads with ``--users``.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated
lazy from typing import get_args

import typer
lazy from msgspec.structs import replace

from trex_paxos.cli.common import (
    REFUSED,
    USAGE,
    Json,
    end,
    given_text,
    reports_errors,
    say,
    show,
)
from trex_paxos.cli.read_limit import OpenPrefixes, ReadAll, check_prefixes, read_limit
from trex_paxos.cli.user_file import edited_users, say_who_is_locked, stored_password
lazy from trex_paxos.runtime.http.users import User, UserRole, read_users

user_app = typer.Typer(
    help="Manage the users who may call a listener's HTTP and etcd APIs.", no_args_is_help=True
)
Name = Annotated[
    str, typer.Argument(metavar="NAME", help="The user, or the common name of its certificate.")
]
File = Annotated[
    Path,
    typer.Option(
        "--users",
        envvar="TREX_USERS",
        metavar="FILE",
        help="The file that the listener reads with --users.",
    ),
]


@user_app.command("add")
@reports_errors
def user_add(
    name: Name,
    file: File,
    role: Annotated[
        str | None,
        typer.Option(
            "--role",
            envvar="TREX_USER_ROLE",
            help="reader, writer or admin. Leave it out to change only a password.",
        ),
    ] = None,
    prefix: Annotated[
        list[str] | None,
        typer.Option(
            "--prefix",
            envvar="TREX_USER_PREFIX",
            help="A writer may only change what begins with this (default: all). For a new user, "
            "this limits reading too. May be repeated.",
        ),
    ] = None,
    read_prefix: Annotated[
        list[str] | None,
        typer.Option(
            "--read-prefix",
            envvar="TREX_USER_READ_PREFIX",
            help="A reader or writer may only read what begins with this or with a --prefix. "
            "May be repeated.",
        ),
    ] = None,
    read_all: ReadAll = False,
    force: OpenPrefixes = False,
    password_stdin: Annotated[
        bool, typer.Option("--password-stdin", help="Read a new password from standard input.")
    ] = False,
    no_password: Annotated[
        bool,
        typer.Option(
            "--no-password",
            envvar="TREX_USER_NO_PASSWORD",
            help="Remove the user's password, so that a certificate is enough.",
        ),
    ] = False,
    as_json: Json = False,
) -> None:
    """Add a user, or replace a user's rights. The password stays unless you give a new one. A user
    without a password needs a certificate of the listener's --client-ca.

    The file is made if it is missing. Listeners that read the file apply the change at once.
    """
    known = next((each for each in get_args(UserRole) if each == role), None)
    if password_stdin and no_password:
        end(
            USAGE,
            "--password-stdin sets a password, and --no-password removes it. Pass only one of them",
        )
    sets_password = password_stdin or no_password
    if known is None and (role or prefix or read_prefix or read_all or not sets_password):
        end(USAGE, "--role must be reader, writer or admin")
    wanted = known and User(known, tuple(prefix or ()), tuple(read_prefix or ()))
    if wanted:
        wanted.grant(name)
    if password_stdin and ":" in name:
        end(
            USAGE,
            "a user with a password cannot have a colon in its name, because clients use a colon "
            "to separate the name from the password",
        )
    given = _read_password() if password_stdin else None
    with edited_users(file) as users:
        before = users.get(name)
        if wanted:
            check_prefixes(wanted, lambda: before, force=force)
            reads = read_limit(wanted, lambda: before, read_all=read_all)
            wanted = replace(wanted, read_prefixes=reads)
        if (user := wanted or before) is None:
            end(USAGE, f"{file} has no user {name!r}. A new one needs --role")
        if before and _loses_a_limit(before, user, read_all=read_all):
            end(
                REFUSED,
                f"{name} has prefixes, and this change would remove that restriction. Pass them "
                "again, or omit --role to keep the user's permissions. To lift a limit on reading, "
                "add --read-all. To lift one on writing, first run `trex user remove`",
            )
        password = before.password if before and not no_password else None
        if given is not None:
            password = stored_password(given, password)
        is_locked = before is not None and before.is_locked and not sets_password
        users[name] = replace(user, password=password, is_locked=is_locked)
    _show_users({name: users[name]}, as_json)
    if wanted and not wanted.read_prefixes:
        say(_reads_all(name, wanted))
    if before is not None and before.grant(name) != users[name].grant(name):
        say(f"{name} was a user already. Its rights were replaced.")


@user_app.command("list")
@reports_errors
def user_list(file: File, as_json: Json = False) -> None:
    """List the users and their rights."""
    _show_users(read_users(file), as_json)


@user_app.command("remove")
@reports_errors
def user_remove(name: Name, file: File) -> None:
    """Remove a user. Listeners that read the file end the user's streams within a second."""
    with edited_users(file) as users:
        if users.pop(name, None) is None:
            end(REFUSED, f"{file} has no user {name!r}. `trex user list` shows them")


def _read_password() -> bytes:
    text = (given_text("the password", "-") or "").removesuffix("\n")
    if not text or "\n" in text:
        end(USAGE, "--password-stdin needs the password on standard input, as one line")
    return text.encode()


def _loses_a_limit(before: User, after: User, *, read_all: bool) -> bool:
    writes_all = after.role != "reader" and not after.prefixes
    return bool(before.prefixes and writes_all) or bool(
        before.read_prefixes and not after.read_prefixes and not read_all
    )


def _reads_all(name: str, user: User) -> str:
    if user.prefixes or user.role == "reader":
        return f"{name} may read all keys. To limit that, add --read-prefix."
    return f"{name} may read and change all keys."


def _show_users(users: Mapping[str, User], as_json: bool) -> None:
    show([_row(name, user, as_json) for name, user in users.items()], as_json, "no users")
    say_who_is_locked(users)


def _row(name: str, user: User, as_json: bool) -> dict[str, object]:
    row: dict[str, object] = {
        "name": name,
        "role": user.role,
        "prefixes": list(user.prefixes),
        "read_prefixes": list(user.read_prefixes),
        "has_password": user.password is not None,
    }
    if as_json:
        return row
    # A table shows an empty list as "-", which people take for "nothing".
    if not user.read_prefixes:
        row["read_prefixes"] = "all"
    if not user.prefixes and user.role != "reader":
        row["prefixes"] = "all"
    return row
