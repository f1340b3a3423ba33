"""Finds files in the agent's configuration directory that look like configuration, but that the
agent does not read, for example because of a misspelled ``.toml`` extension."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from trex_paxos.agent.reading import errors_at, files_of, read_settings
from trex_paxos.agent.settings import Settings
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.system.files import read_regular
from trex_paxos.runtime.system.paths import is_dir

ADVICE: Final = "Rename it to NAME.toml, or to NAME.disabled if the agent should ignore it"
_MISNAMED: Final = re.compile(r"\.(toml|tml|tmol|toml\.txt)[. ]*$", re.IGNORECASE)
_ON_PURPOSE: Final = (".disabled", ".example", ".sample", ".md", ".j2", ".jinja", ".jinja2")
_BACKUP: Final = re.compile(r"[.#_]*(.+?)\.(?:toml(?!\.txt).*|bak|old|orig)")
_TABLE: Final = re.compile(r"\[*(members|files)\.([^].=]+)(?:]|\.\w+[]=]|={)")
"""A table's header or a dotted key, in a line without its blanks and quotes."""
_DNS_TABLE: Final = re.compile(r"^(\[+dns]|dns\.\w+=|dns={)", re.MULTILINE)


def ignored_files(path: Path, settings: Settings) -> Iterator[tuple[Path, set[str]]]:
    """Each such file, if ``path`` is a folder, with its tables, such as "members.web"."""
    with errors_at(str(path)):
        read = files_of(path)
        others = sorted(set(path.iterdir()) - set(read)) if is_dir(path) else []
    files = settings.files.values()
    used = {os.path.realpath(each) for file in files for each in (file.template, file.to)}
    for file in others:
        backup = _BACKUP.fullmatch(file.name)
        if backup and path / f"{backup[1]}.toml" in read:
            continue
        if file.name.endswith(_ON_PURPOSE) or os.path.realpath(file) in used:
            continue
        try:
            data = read_regular(file)[0]
        except PermissionError:
            data = b""
        except OSError:  # a folder, a pipe, or a huge file
            continue
        # Not parsed, since it may be faulty too. Without its zeros, UTF-16 is readable.
        text = data.translate(None, b"\0 \t\"'").decode("utf-8-sig", errors="ignore")
        found = filter(None, map(_TABLE.match, text.splitlines()))
        tables = {f"{each[1]}.{each[2]}" for each in found}
        if _DNS_TABLE.search(text):
            tables.add("dns")
        if tables or _MISNAMED.search(file.name):
            yield file, tables


def check_no_table_is_ignored(path: Path, old: Settings) -> None:
    """Raise :class:`ConfigError` if a reload would remove a member, a file or the DNS of ``old``
    whose table is now in an ignored file. This blocks."""
    new = read_settings(path)
    ids = {each.options.join.id for each in new.members.values()}
    paths = {each.to for each in new.files.values()}
    lost = {f"members.{n}" for n, each in old.members.items() if each.options.join.id not in ids}
    lost |= {f"files.{n}" for n, each in old.files.items() if each.to not in paths}
    if old.dns and not new.dns:
        lost.add("dns")
    for file, tables in ignored_files(path, new):
        if names := ", ".join(sorted(tables & lost)):
            raise ConfigError(
                f"the reload would remove {names}, because the agent ignores {file}. {ADVICE}"
            )
