"""check_storage passes correct storages, and names the rule that each wrong one breaks."""

import sqlite3

import pytest

from trex_paxos.engine import EngineStorageError, SqliteStorage
from trex_paxos.testing import WrongStorage, check_storage


class Table:
    """A correct storage. Each subclass has one usual mistake."""

    columns = "record BLOB"
    select = "SELECT record FROM log ORDER BY rowid"
    insert = "INSERT OR IGNORE INTO log VALUES (?)"
    delete = "DELETE FROM log"
    locking = "EXCLUSIVE"
    one_thread = False

    def __init__(self, path):
        self.db = sqlite3.connect(path, timeout=0, check_same_thread=self.one_thread)
        self.db.execute(f"PRAGMA locking_mode = {self.locking}")
        self.db.execute("PRAGMA synchronous = OFF")
        self.db.executescript("BEGIN EXCLUSIVE; COMMIT")
        self.db.execute(f"CREATE TABLE IF NOT EXISTS log ({self.columns})")

    def load(self):
        return [record for (record,) in self.db.execute(self.select)]

    def write(self, records):
        self.db.executemany(self.insert, zip(records))

    def append(self, records):
        with self.db:
            self.write(records)

    def replace(self, records):
        with self.db:
            self.db.execute(self.delete)
            self.write(records)

    def close(self):
        self.db.close()


class Async(Table):
    rule = "plain methods.*append is async"

    async def append(self, records):
        super().append(records)


class NoneIfEmpty(Table):
    rule = "an empty list"

    def load(self):
        return super().load() or None


class OneThread(Table):
    rule = "another thread"
    one_thread = True


class GivesText(Table):
    rule = "is a str, not bytes"
    select = "SELECT CAST(record AS TEXT) FROM log"


class AppendsWithoutCommit(Table):
    rule = "appended records are there after reopening"
    append = Table.write


class CountsFromZero(Table):
    rule = "at the end after reopening"
    count = 0

    def write(self, records):
        for record in records:
            self.count += 1
            self.db.execute("REPLACE INTO log (rowid, record) VALUES (?, ?)", (self.count, record))


class SortsAsText(Table):
    rule = "keep their order"
    select = "SELECT record FROM log ORDER BY CAST(rowid AS TEXT)"


class IsASet(Table):
    rule = "equal records"
    columns = "record BLOB UNIQUE"


class Strips(Table):
    rule = "any bytes"

    def load(self):
        return [record.strip() for record in super().load()]


class LoadsOnePage(Table):
    rule = "many records"
    select = f"{Table.select} LIMIT 1000"


class CutsAtOneMebibyte(Table):
    rule = r"may have [\d,]+ bytes"
    insert = "INSERT INTO log VALUES (substr(?, 1, 1048576))"


class KeepsTheEnd(Table):
    rule = "replaces all"
    delete = "DELETE FROM log WHERE rowid <= 1000"


class ReplacesWithoutCommit(Table):
    rule = "the records from replace are there after reopening"

    def replace(self, records):
        self.db.execute(self.delete)
        self.write(records)


class ReplacesInTwoSteps(Table):
    rule = "all or nothing"

    def replace(self, records):
        super().replace([])
        self.append(records)


class HasNoLock(Table):
    rule = "a second engine is refused"
    locking = "NORMAL"


@pytest.mark.parametrize("kind", Table.__subclasses__())
def test_the_broken_rule_is_named(tmp_path, kind):
    with pytest.raises(WrongStorage, match=kind.rule):
        check_storage(lambda: kind(tmp_path / "db"))


@pytest.mark.parametrize("kind", [Table, SqliteStorage])
def test_a_correct_storage_passes_and_can_be_checked_again(tmp_path, kind):
    for _ in range(2):
        assert "reached the disk" in check_storage(lambda: kind(tmp_path / "db"))


def test_the_lock_may_be_elsewhere(tmp_path):
    assert "passed" in check_storage(lambda: HasNoLock(tmp_path / "db"), exclusive=False)


def test_a_list_in_memory_needs_no_close():
    class Memory(list):
        load, append = list.copy, list.extend

        def replace(self, records):
            self[:] = records

    storage = Memory()
    check_storage(lambda: storage, exclusive=False)
    assert storage == []


def test_a_storage_with_records_is_left_as_it_is(tmp_path):
    with SqliteStorage(tmp_path / "db") as storage:
        storage.append([b"a vote"])
    with pytest.raises(EngineStorageError, match="not empty"):
        check_storage(lambda: SqliteStorage(tmp_path / "db"))
    with SqliteStorage(tmp_path / "db") as storage:
        assert list(storage.load()) == [b"a vote"]
