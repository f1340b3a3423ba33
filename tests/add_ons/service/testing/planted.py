"""Five services with a planted fault each, and calls that show it."""

import random
import time

from trex_paxos.service import command, query


class Notes:
    notes: dict[str, str]
    tags: set[str]

    def __init__(self) -> None:
        self.notes = {}
        self.tags = set()

    @command
    def tag(self, tag: str) -> None:
        self.tags.add(tag)

    @command
    def note(self, name: str) -> None:
        self.notes[name] = self.text()

    @query
    def read(self, name: str) -> str | None:
        return self.notes.get(name)

    def text(self) -> str:
        return " ".join(sorted(self.tags))


class ReadsTheClock(Notes):
    def text(self) -> str:
        return f"{super().text()} {time.time()}"


class DrawsRandom(Notes):
    def text(self) -> str:
        return str(random.random())


class IteratesASet(Notes):
    def text(self) -> str:
        return " ".join(self.tags)


class UsesId(Notes):
    def text(self) -> str:
        return str(id(self))


class QueryWrites(Notes):
    @query
    def read(self, name: str) -> str | None:
        return self.notes.pop(name, None)


CALLS = [("tag", "a"), ("tag", "b"), ("note", "ann"), ("read", "ann")]
