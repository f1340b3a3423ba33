"""Safely edits a listener's ``--users`` file, for ``trex user`` and for the import from etcd."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from trex_paxos.cli.common import REFUSED, USAGE, end, say
lazy from trex_paxos.runtime.system.paths import exists, is_dir

if TYPE_CHECKING:
    from trex_paxos.runtime.http.users import Password, User


@contextmanager
def edited_users(given: Path) -> Iterator[dict[str, User]]:
    """Yield the users in the file ``given``, and write them back atomically after the block. The
    file's owner and mode are kept, so that the listener can still read the file. Concurrent edits
    wait, so no edit is lost. A missing file is created. If the block raises, nothing is written.
    """
    import errno
    import fcntl

    from trex_paxos.runtime.http.users import encode_users, read_users
    from trex_paxos.runtime.system.durable import write_whole
    from trex_paxos.runtime.system.files import SETTINGS_BYTES_MAX, is_stream

    file = Path(os.path.realpath(given))
    if is_stream(given) or not is_dir(file.parent):
        end(USAGE, f"--users {given}: must be a regular file in a directory that exists")
    folder = os.open(file.parent, os.O_RDONLY)
    try:
        fcntl.flock(folder, fcntl.LOCK_EX)
        before = file.stat() if exists(file) else None
        users = read_users(given) if before else {}
        yield users
        if len(data := encode_users(users)) > SETTINGS_BYTES_MAX:
            end(REFUSED, f"{given} would be above {SETTINGS_BYTES_MAX >> 20} MiB. Remove users")
        write_whole(file, [data], like=before)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        end(
            REFUSED,
            f"{given} is mounted as a single file, so it cannot be replaced. Nothing was changed. "
            "Mount its folder instead",
        )
    finally:
        os.close(folder)


def stored_password(password: bytes, before: Password | None) -> Password:
    """The hash of ``password``. An unchanged password keeps the hash ``before``: a new salt would
    give a new login token, and so end the user's streams.
    """
    from trex_paxos.runtime.http.users import SALT_BYTES, hashed

    if before is not None and hashed(password, before.salt) == before:
        return before
    return hashed(password, os.urandom(SALT_BYTES))


def say_who_is_locked(users: Mapping[str, User]) -> None:
    """Name the users whose password is not set yet."""
    if locked := [name for name, user in users.items() if user.is_locked]:
        say(
            f"Nobody can log in as {', '.join(locked)} yet. Set each password with `trex user add "
            "NAME --users FILE --password-stdin`, or give --no-password if a certificate is enough."
        )
