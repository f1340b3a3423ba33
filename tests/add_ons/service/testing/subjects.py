"""Services for the tests of ``check_deterministic``. Their module is quick to import."""

from __future__ import annotations

import enum
import itertools
import json
import logging
import os
import random
import secrets
import sqlite3
import subprocess
import sys
import threading
import uuid
from collections import defaultdict
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from time import gmtime, monotonic, strftime, time

from trex_paxos.service import command, current, query


class Colour(enum.StrEnum):
    RED = "red"


@dataclass(frozen=True)
class Point:
    x: int
    names: frozenset[str] = frozenset("abc")


@dataclass
class User:
    age: int
    roles: list[str] = field(default_factory=list)


class Admin(User):
    pass


class FullError(Exception):
    pass


class Right:
    """It uses all that a service may use."""

    raises = (FullError,)
    db: sqlite3.Connection
    tags: set[str]
    points: set[Point]
    pair: list[Point]
    users: dict[str, User]
    drawn: list[tuple[int, float, datetime, uuid.UUID, Decimal, Colour, float]]
    large: int

    def __init__(self) -> None:
        self.db = sqlite3.connect(":memory:")
        self.db.row_factory = sqlite3.Row
        self.db.execute("CREATE TABLE log(id INTEGER PRIMARY KEY, what TEXT, day TEXT)")
        self.db.execute("CREATE INDEX by_day ON log(date(day))")
        self.tags, self.points, self.pair = set(), set(), [Point(1)] * 2
        self.users, self.drawn, self.large = {}, [], 10**5000

    @command
    def tag(self, tags: set[str]) -> set[str]:
        self.tags |= tags
        self.points |= {Point(len(tag)) for tag in tags}
        for tag in sorted(tags, reverse=True):
            self.users[tag] = User(len(self.users))
        logging.getLogger(__name__).warning("tagged")
        return self.tags

    @command
    def log(self, what: str) -> int | None:
        sql = "INSERT INTO log(what, day) VALUES (?, datetime(?, 'unixepoch'))"
        return self.db.execute(sql, (what, current.time)).lastrowid

    @command
    def forget(self) -> None:
        self.db.execute("DELETE FROM log WHERE id = 1")

    @command
    def take_back(self) -> None:
        self.db.execute("INSERT INTO log(what) VALUES (zeroblob(30000))")
        self.db.execute("DELETE FROM log WHERE length(what) > 100")
        self.db.commit()
        self.db.execute("INSERT INTO log(what) VALUES (printf('%.30000c', 'x'))")
        self.db.rollback()

    @command(level=2)
    def draw(self) -> float:
        assert current.level == 2
        token = uuid.UUID(int=current.random.getrandbits(128))
        now = datetime.fromtimestamp(current.time, UTC)
        self.drawn.append((current.slot, 0.5, now, token, Decimal("1.0"), Colour.RED, float("nan")))
        return current.random.random()

    @command
    def refuse(self) -> None:
        self.tags.add("refused")
        raise FullError(f"{self.tags} in {self}")

    @query
    def logged(self) -> list[str]:
        return [row["what"] for row in self.db.execute("SELECT * FROM log")]

    @query
    def user(self, name: str) -> User:
        return self.users[name]


class OwnSnapshot:
    not_state = ("_sums",)

    def __init__(self) -> None:
        self.counts = defaultdict(int)
        self.lock = threading.Lock()
        self._sums = {}

    @command
    def count(self, name: str) -> None:
        self.counts[name] += 1
        self._sums.clear()

    @query
    def total(self) -> int:
        return self._sums.setdefault("all", sum(self.counts.values()))

    def snapshot(self) -> bytes:
        return json.dumps(self.counts, sort_keys=True).encode()

    def restore(self, data: bytes) -> None:
        self.counts.update(json.loads(data))


class Forgets(OwnSnapshot):
    def restore(self, data: bytes) -> None:
        pass


class OwnStamp:
    _at = 0.0

    @command
    def stamp(self) -> None:
        self._at = time()

    def snapshot(self) -> bytes:
        return str(self._at).encode()

    def restore(self, data: bytes) -> None:
        self._at = float(data)


NUMBERS = itertools.count()
SOURCES = {
    "seconds": lambda _: int(time()),
    "date": lambda _: date.today(),  # noqa: DTZ011
    "year": lambda _: datetime.now(UTC).year,
    "weekday": lambda _: strftime("%a"),
    "hour": lambda _: gmtime().tm_hour,
    "duration": lambda _: round(monotonic() - monotonic()),
    "past": lambda _: time() < current.time - 3600,
    "sql": lambda s: s.db.execute("SELECT current_date, date('now')").fetchone(),
    "coin": lambda _: random.random() < 0.5,
    "secret": lambda _: secrets.token_hex(),
    "uuid": lambda _: uuid.uuid4(),
    "generator": lambda _: random.Random().random(),
    "by address": lambda _: min([["a"], ["b"]], key=id),
    "hash": lambda _: hash("ann") % 2,
    "pop": lambda _: {"x", "y"}.pop(),
    "list": lambda _: list({"ann", "bob"}),
    "keys": lambda _: dict.fromkeys({"ann", "bob"}),
    "global": lambda _: next(NUMBERS),
    "local time": lambda _: datetime.fromtimestamp(current.time),  # noqa: DTZ006
    "address": lambda _: object(),
}


class Faulty:
    db: sqlite3.Connection
    text: str
    prices: dict[str, list[float]]
    when: datetime | None
    users: dict[str, User | None]

    def __init__(self) -> None:
        self.db = sqlite3.connect(":memory:")
        self.db.execute("CREATE TABLE log(what TEXT, at DEFAULT CURRENT_TIMESTAMP)")
        self.text, self.prices, self.when, self.users = "", {}, None, {}

    @command
    def store(self, source: str) -> None:
        self.text = str(SOURCES[source](self))

    @command
    def answer(self, source: str) -> str:
        return str(SOURCES[source](self))

    @command
    def log(self) -> None:
        self.db.execute("INSERT INTO log(what) VALUES ('x')")

    @command
    def change_types(self) -> None:
        self.prices["tea"] = [1.5, 1]
        self.when = datetime(2030, 1, 1, tzinfo=timezone(timedelta(hours=2)))

    @command
    def add_admin(self) -> None:
        self.users["eve"] = Admin(40)

    @command
    def lose_age(self) -> None:
        self.users = {"ann": User(30), "bob": User(None)}

    @query
    def insert(self) -> None:
        self.db.execute("INSERT INTO log VALUES ('x', 0)")

    @query
    def set_version(self) -> None:
        self.db.execute("PRAGMA user_version = 7")

    @query
    def remember(self) -> None:
        self.asked = True

    @command
    def remember_too(self) -> None:
        self.asked = True

    @command
    def hang(self, folder: str) -> None:
        """Start a process, and never return. Both hold the named pipe ``alive`` open."""
        alive = os.open(Path(folder, "alive"), os.O_WRONLY)
        subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"], pass_fds=[alive])
        os.write(alive, b"x")
        threading.Event().wait()

    @command
    def crash(self) -> None:
        print("last words", file=sys.stderr)
        os._exit(3)


class StartsWrong:
    count: int

    def __init__(self) -> None:
        self.count = None

    @command
    def nothing(self) -> None:
        pass
