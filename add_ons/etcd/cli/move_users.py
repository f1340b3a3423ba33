"""``trex config import --from-etcd --users FILE``: writing the users' file from etcd's roles."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from typing import Final, TypeVar

import typer
from msgspec.structs import replace

from trex_paxos.cli.common import REFUSED, USAGE, end, say
from trex_paxos.cli.edits import refusals
from trex_paxos.cli.user_file import edited_users, say_who_is_locked, stored_password
from trex_paxos.etcd.importer.roles import differences_of, map_user, read_etcd_users
from trex_paxos.etcd.importer.source import EtcdAccess, EtcdError, EtcdSource
from trex_paxos.health.fmt import visible
from trex_paxos.runtime.http.users import User, read_users
from trex_paxos.runtime.system.paths import exists, is_dir

PASSWORD_TRIES: Final = 3
_T = TypeVar("_T")


def move_users(access: EtcdAccess, file: Path, *, dry_run: bool) -> None:
    """Write etcd's users to ``file``, unless this is a ``dry_run``. An existing file is only
    compared. Say on stderr which rights the file cannot express.
    """
    if not is_dir(file.parent):  # before anybody types passwords
        end(USAGE, f"--users {file}: name a file in a folder that exists")
    with refusals(USAGE if dry_run else REFUSED):  # for --dry-run, 1 means "there is a difference"
        _move_users(access, file, dry_run=dry_run)


def _move_users(access: EtcdAccess, file: Path, *, dry_run: bool) -> None:
    found = _asked(access, read_etcd_users)
    if not found:
        end(USAGE, f"etcd at {access.url} has no users, so nobody could log in. Leave out --users")
    users: dict[str, User] = {}
    for theirs in found:
        user, lost = map_user(theirs)
        for what in lost:
            say(f"Left out for {theirs.name}: {what}.")
        if user is not None:
            users[theirs.name] = user
    for what in differences_of(users.values()):
        say(f"In TRex, {what}. etcd may have refused that.")
    if exists(file):
        _compare(file, users)
    elif dry_run:
        say(f"{file} would get these users: {', '.join(users) or 'none'}.")
    else:
        users = {name: _with_password(access, name, user) for name, user in users.items()}
        with edited_users(file) as written:
            written.update(users | written)  # another command may have made the file meanwhile
        say(f"{file} has these users: {', '.join(written) or 'none'}.")
        say_who_is_locked(written)


def _asked(access: EtcdAccess, ask: Callable[[EtcdSource], Awaitable[_T]]) -> _T:
    """Connect to etcd, run ``ask``, and return the result. Each call has its own event loop, so
    that Ctrl-C works at the prompts between the calls.
    """

    async def connected() -> _T:
        with closing(EtcdSource(access)) as source:
            return await ask(source)

    return asyncio.run(connected())


def _compare(file: Path, wanted: dict[str, User]) -> None:
    """Report whether the existing ``file`` differs from ``wanted``. The file is never changed,
    because it may have been edited, and has the passwords.
    """
    present = read_users(file)
    rights, wanted_rights = (
        {(name, user.grant(name)) for name, user in each.items()} for each in (present, wanted)
    )
    if names := sorted({name for name, _ in rights ^ wanted_rights}):
        say(
            f"{file} exists, and was not changed. It differs from etcd's roles for "
            f"{', '.join(names)}. Change them with `trex user`, or name a new file."
        )
    else:
        say(f"{file} exists, and agrees with etcd's roles.")
    say_who_is_locked(present)


def _with_password(access: EtcdAccess, name: str, user: User) -> User:
    """Prompt for the user's password, which etcd never gives out. The password is tried at etcd to
    catch a typing error. Returns ``user`` with the password's hash, or locked if there is no
    terminal or no correct password was given.
    """
    for _ in range(PASSWORD_TRIES if sys.stdin and sys.stdin.isatty() else 0):
        question = visible(f"Password of {name} in etcd (Enter: set it later)")
        password = typer.prompt(question, "", hide_input=True, show_default=False, err=True)
        if not password:
            break
        if _accepts(access._replace(user=name, password=password)):
            return replace(user, password=stored_password(password.encode(), None))
        say(f"etcd does not accept that password for {name}.")
    return replace(user, is_locked=True)


def _accepts(access: EtcdAccess) -> bool:
    """True if etcd lets this user log in. While authentication is off, etcd lets everybody in."""
    try:
        _asked(access, lambda source: source.call("cluster/member/list", {}, dict))
    except EtcdError as error:
        if "authentication failed" not in error.refusal:
            raise
        return False
    return True
