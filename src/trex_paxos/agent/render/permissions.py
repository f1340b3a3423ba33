"""Decides who may read a rendered file.

An existing file keeps its owner, group, mode and ACL. Keys may be secrets, so a new file is hidden
from other users if its template reads any.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final, NamedTuple

from trex_paxos.runtime.system.durable import write_whole
from trex_paxos.runtime.system.paths import is_file
from trex_paxos.runtime.system.portable import acl_of

MODE_WITH_KEYS: Final = 0o640


class Permissions(NamedTuple):
    """The owner, group, mode and ACL of a file."""

    stat: os.stat_result
    acl: bytes


def permissions_of(file: Path) -> Permissions | None:
    """None if ``file`` does not exist. This blocks, and raises ``OSError``."""
    return Permissions(file.stat(), acl_of(file)) if is_file(file) else None


def write_draft(
    draft: Path, text: bytes, old: Permissions | None, *, has_keys: bool, synced: bool = True
) -> None:
    """Write the next version of a file that has the permissions ``old``, or of a new file. This
    blocks, and raises ``OSError``."""
    if old:
        write_whole(draft, [text], like=old.stat, acl=old.acl, only_writer=True, synced=synced)
    else:
        mode = MODE_WITH_KEYS if has_keys else 0o666
        write_whole(draft, [text], mode=mode, only_writer=True, synced=synced)
