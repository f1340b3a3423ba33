"""Reading the cluster file, and editing its voters without losing the operator's comments."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from repair import files
from repair.console import RepairError
from repair.on_server.paths import exists

PATH: Final = files.CLUSTER / "cluster.toml"
_ON_ANY_MACHINE: Final = ("0.0.0.0", "::", "[::]", "127.0.0.1", "[::1]", "localhost", "unix")
_TABLE_START: Final = re.compile(r"^(?=[ \t]*\[)", re.MULTILINE)
_VOTER_TABLE: Final = re.compile(r"[ \t]*\[\[[ \t]*voters[ \t]*\]\]")


@dataclass(frozen=True)
class Voter:
    """One ``[[voters]]`` table."""

    settings: Mapping[str, Any]

    @property
    def id(self) -> int:
        """The voter's id."""
        return int(self.settings["id"])

    @property
    def host(self) -> str:
        """The voter's machine."""
        return str(self.settings["host"])

    @property
    def name(self) -> str:
        """The name of the voter's credentials."""
        return f"voter-{self.id}"

    @property
    def address(self) -> str:
        """HOST:PORT, as ``trex voters`` expects it."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.settings['client_port']}"

    def on(self, host: str) -> Voter:
        """This voter on another machine. It cannot listen on the old machine's addresses there, so
        it listens on all interfaces, as docs/install.md has it, and serves HTTP on its new name."""
        if host == self.host:
            return self
        settings = {**self.settings, "host": host}
        if (listen_host := settings.get("listen_host")) and listen_host not in _ON_ANY_MACHINE:
            settings["listen_host"] = "::" if ":" in listen_host else "0.0.0.0"
        for key in ("http", "health"):
            place, _, port = settings.get(key, "").rpartition(":")
            if place and place not in _ON_ANY_MACHINE:
                settings[key] = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        return Voter(settings)

    def numbered(self, number: int) -> Voter:
        """A voter with the same settings, and another id."""
        settings = {**self.settings, "id": number}
        for key in settings.keys() & {"directory", "journal_directory"}:
            settings[key] = re.sub(rf"{self.name}\b", f"voter-{number}", settings[key])
        return Voter(settings)


class ClusterFile:
    """The text of a cluster file. Each edit returns a new object."""

    def __init__(self, text: str) -> None:
        self.text = text
        try:
            content = tomllib.loads(text)
            self.id = str(content["cluster_id"])
            self.voters = {int(each["id"]): Voter(each) for each in content["voters"]}
        except (ValueError, KeyError, TypeError) as error:
            raise RepairError(f"{PATH} is not a valid cluster file: {error}") from None

    @classmethod
    def read(cls, path: Path = PATH) -> ClusterFile:
        """Read a file, by default the operator's."""
        if not exists(path):
            raise RepairError(f"{path} is missing. Put your copy of {path.parent} back.")
        return cls(path.read_text(encoding="utf-8-sig"))

    def save(self) -> None:
        """Make this the operator's cluster file."""
        files.write(PATH, self.text)

    def voter(self, number: int) -> Voter:
        """The voter with this id. Raises :class:`RepairError` if there is none."""
        if number not in self.voters:
            known = ", ".join(map(str, self.voters))
            raise RepairError(f"{PATH} has no voter {number}. Its voters are {known}.")
        return self.voters[number]

    def with_voter(self, voter: Voter) -> ClusterFile:
        """The file with ``voter`` added, or in place of the voter that has its id."""
        if (old := self.voters.get(voter.id)) is None:
            lines = "".join(f"{key} = {_toml(value)}\n" for key, value in voter.settings.items())
            text = f"{self.text.rstrip()}\n\n[[voters]]\n{lines}"
        else:
            before, table, after = self._split_at(voter.id)
            for key, value in voter.settings.items():
                if value != old.settings[key]:
                    table = _assign(table, key, value)
            text = before + table + after
        edited = ClusterFile(text)
        _require_edited(edited.voters == self.voters | {voter.id: voter})
        return edited

    def without_voter(self, number: int) -> ClusterFile:
        """The file without a voter's settings. The comments stay, except the placeholders for unset
        settings that ``trex init`` has written."""
        if number not in self.voters:
            return self
        before, table, after = self._split_at(number)
        comments = re.findall(r'^[ \t]*#(?! \w+ = ""$).*\n?', table, re.MULTILINE)
        edited = ClusterFile(before + "".join(comments) + after)
        _require_edited(edited.voters | {number: self.voters[number]} == self.voters)
        return edited

    def _split_at(self, number: int) -> tuple[str, str, str]:
        """The text before a voter's table, the table, and the text after it."""
        tables = _TABLE_START.split(self.text)
        places = [place for place, table in enumerate(tables) if _VOTER_TABLE.match(table)]
        _require_edited(len(places) == len(self.voters))
        place = places[list(self.voters).index(number)]
        return "".join(tables[:place]), tables[place], "".join(tables[place + 1 :])


def _toml(value: object) -> str:
    return json.dumps(value, ensure_ascii=False)


def _assign(text: str, key: str, value: object) -> str:
    """Change the value of the first string called ``key``."""
    pattern = rf"""^([ \t]*{key}[ \t]*=[ \t]*)("[^"\n]*"|'[^'\n]*')"""
    return re.sub(pattern, lambda found: found[1] + _toml(value), text, count=1, flags=re.MULTILINE)


def _require_edited(is_right: bool) -> None:
    if not is_right:
        raise RepairError(
            f"{PATH} has a layout that this command cannot edit. Write each voter as a [[voters]] "
            "table, with one `key = value` on each line."
        )
