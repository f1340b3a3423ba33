"""A service whose state cannot be written, or whose replay differs: each advised way out works."""

import asyncio
import importlib
import re
import sys
from contextlib import asynccontextmanager

import pytest

from tests.helpers.command import Ran
from tests.voters.adder import Adder
from tests.voters.here import SOON_S
from trex_paxos import connect_service, open_driver, open_replica
from trex_paxos.core.paxos.state import Propose
from trex_paxos.core.wire.messages import Kind, Value, encode_value
from trex_paxos.testing.archive import ArchiveTask
from trex_paxos.testing.group import VoterGroup
from trex_paxos.voters.__main__ import app as voter_app
from trex_paxos.voters.config import StartError, VoterFailedError
from trex_paxos.voters.server.admin.feature_levels import LevelRaiser
from trex_paxos.voters.server.startup import open_voter

pytestmark = pytest.mark.anyio

SOURCE = """
import os

import anyio

from trex_paxos.service import command, current, query


class Stall:
    feed: int | None = None
    paid: list[tuple[int, int, int, float, float]]
    level_known = 2

    def __init__(self):
        self.paid = []

    @command()
    def pay(self, name: str, cents: int) -> None:
        moment = current.slot, current.level, current.time, current.random.random()
        self.paid.append((cents, *moment))

    @command()
    def jam(self, name: str) -> None:
        self.feed = (each for each in ())  # no form of a snapshot holds a generator

    @query()
    def payments(self, name: str) -> list[tuple[int, int, int, float, float]]:
        return self.paid
"""
FEED = "feed: int | None = None"
GENERATOR = "(each for each in ())"
END = "        return self.paid\n"
REPAIR = END, END + """
    @command()
    def unjam(self, name: str) -> None:
        self.feed = None
"""  # fmt: skip
OWN_SNAPSHOT = END, END + """
    def snapshot(self):
        return repr((self.paid, int(self.feed or 0))).encode()

    def restore(self, data):
        self.paid = eval(data)[0]
"""  # fmt: skip
SHARDED = "()\n    def", '(key="name")\n    def'
LOSING = "append((cents,", "append((0,"


class Site(VoterGroup):
    """The cluster that `trex init` made last in the current folder, with an editable class."""

    def __init__(self, folder):
        super().__init__(self._open, SOON_S)
        self.folder, self.accepts, self.accepts_edits = folder, False, False

    def _open(self, voter):
        options = {"accept_new_results": self.accepts, "_archive": ArchiveTask}
        options["accept_edited_commands"] = self.accepts_edits
        return open_voter(self.config, voter, **self.code, **options)

    def edit(self, *edits):
        source = SOURCE
        for old, new in edits:
            assert old in source
            source = source.replace(old, new)
        (self.folder / "stall.py").write_text(source)
        sys.modules.pop("stall", None)
        importlib.invalidate_caches()
        self.cls = importlib.import_module("stall").Stall
        self.code = {"service": self.cls}

    async def trex(self, line, code=0):
        ran = await asyncio.to_thread(Ran, *line.split())
        assert ran.code == code, ran.err
        return " ".join((ran.out + ran.err).split())

    async def init(self, name, options=""):
        self.config = self.folder / name / "cluster.toml"
        self.options = f"--config {self.config} --deadline {SOON_S}"
        said = await self.trex(f"init {name} --voters 1 --format {options}")
        self.config.write_text(re.sub(r"tick_ms = \d+", "tick_ms = 5", self.config.read_text()))
        return said

    async def up(self):
        await self.start(1)
        await self.leader()

    async def salvage(self, *options, code=0):
        line = "salvage", "--config", str(self.config), "--id", "1", "--out", "seed", *options
        ran = Ran(*line, app=voter_app)
        assert ran.code == code, ran.err
        if not code:
            await self.trex("snapshot verify seed")
        return ran.err

    async def call(self, method, *arguments):
        async with connect_service(self.cls, self.config, deadline_s=SOON_S) as proxy:
            return await getattr(proxy, method)("ann", *arguments)

    async def jam(self):
        """Leave a state that cannot be written. Returns the payments in it."""
        await self.call("pay", 400)
        await self.call("jam")
        return await self.call("payments")

    @property
    def warnings(self):
        return " ".join(self.running[1].status().service_warnings)


@asynccontextmanager
async def site_with(folder, *edits):
    site = Site(folder)
    site.edit(*edits)
    try:
        await site.init("old")
        await site.up()
        yield site
    finally:
        await site.crash()
        del sys.modules["stall"]


@pytest.fixture(autouse=True)
def _importing_from_the_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)


@pytest.mark.parametrize(
    ("edits", "has_snapshot", "options"),
    [
        ((), False, ()),
        ((OWN_SNAPSHOT,), True, ("--service", "stall:Stall")),
        ((SHARDED,), True, ()),
    ],
    ids=["typed", "own", "sharded"],
)
async def test_a_state_that_cannot_be_written_is_restored(tmp_path, edits, has_snapshot, options):
    async with site_with(tmp_path, *edits) as site:
        if SHARDED in edits:
            await site.trex(f"shards init --group {site.config}")
        await site.call("pay", 1)
        if has_snapshot:
            await site.trex(f"snapshot {site.options}")
        await site.trex(f"config put colour red {site.options}")
        voter = site.running[1]
        level = voter.replica.machine.service_level_command(2)
        value = Value(Kind.ENGINE, voter.state.leader, command=level)
        voter.inject(Propose((encode_value(value),)))  # `trex upgrade raise` waits for listeners
        await site.until(lambda: voter.replica.service_level == 2)
        paid = await site.jam()
        assert [level for _, _, level, *_ in paid] == [1, 2]
        assert "could not be written" in await site.trex(f"snapshot save file {site.options}", 1)
        assert not (tmp_path / "file").exists()
        await site.crash()
        await site.salvage(*options)

        assert "Warning" not in await site.init("new", "--seed seed --service stall:Stall")
        await site.up()
        assert await site.call("payments") == paid and not site.warnings
        assert "red" in await site.trex(f"config get colour {site.options}")
        async with open_replica(site.cls, site.config, name="copy") as replica:
            await replica.barrier(SOON_S)
            assert replica.local.payments("ann") == paid
        assert "repair the state" in await site.trex("service dump --from new/life.seed", 1)


async def test_a_restored_cluster_is_restored_again_and_repaired(tmp_path):
    async with site_with(tmp_path) as site:
        for name in ("second", "third"):
            paid = await site.jam()
            await site.crash()
            await site.salvage()
            await site.init(name, "--seed seed --service stall:Stall")
            await site.up()
        await site.crash()
        site.edit(LOSING)
        with pytest.raises(StartError, match=r"edited code: stall\.Stall\.pay"):
            await site.up()
        site.accepts_edits = True
        await site.up()
        site.accepts_edits = False
        assert "was restored from have been replayed under changed code" in site.warnings
        await site.crash()
        site.edit(REPAIR)
        await site.up()
        await site.call("unjam")
        await site.stop(1)
        site.edit(LOSING)
        await site.up()
        assert await site.call("payments") == paid and not site.warnings


@pytest.mark.parametrize("is_own", [False, True], ids=["by a new command", "by its snapshot"])
async def test_a_failed_stop_says_how_to_repair_the_state(tmp_path, is_own):
    async with site_with(tmp_path, *([OWN_SNAPSHOT] if is_own else [])) as site:
        paid = await site.jam()
        with pytest.raises(
            VoterFailedError, match=r"without writing its final snapshot: .*Stall\..*salvage"
        ):
            await site.stop(1)
        await site.up()
        await site.trex(f"snapshot {site.options}", 1)
        assert "repair it with a command" in await site.trex(f"status {site.options}")
        await site.crash()
        exempt = FEED, f'{FEED}\n    not_state = ("feed",)'
        mended = [OWN_SNAPSHOT, ("int(self.feed or 0)", "0"), exempt] if is_own else [REPAIR]
        site.edit(*mended)
        await site.up()
        if not is_own:
            await site.call("unjam")
        await site.trex(f"snapshot {site.options}")
        await site.stop(1)
        site.edit(*mended, LOSING)  # now any command may change
        await site.up()
        assert await site.call("payments") == paid and not site.warnings


@pytest.mark.parametrize(
    ("stored", "line", "has_snapshot"),
    [
        ("name", "feed: int | None | str = None", False),
        (GENERATOR, f'{FEED}\n    not_state = ("feed",)', True),
        ("anyio.EndOfStream()", f'{FEED}\n    state_packages = ("anyio",)', True),
        ("name", f'{FEED}\n    state_form = "objects"', False),
    ],
    ids=["annotation", "not_state", "state_packages", "state_form"],
)
async def test_a_line_in_the_class_lets_the_state_be_written(tmp_path, stored, line, has_snapshot):
    async with site_with(tmp_path, (GENERATOR, stored)) as site:
        if has_snapshot:
            await site.trex(f"snapshot {site.options}")
        paid = await site.jam()
        await site.crash()
        site.edit((GENERATOR, stored), (FEED, line))
        await site.up()
        await site.stop(1)
        await site.up()
        assert await site.call("payments") == paid


async def test_below_level_7_a_raise_or_a_restore_lets_the_state_be_written(tmp_path, monkeypatch):
    monkeypatch.setattr(LevelRaiser, "common", lambda _: 6)
    async with site_with(tmp_path, (GENERATOR, "name")) as site:
        paid = await site.jam()
        assert "trex upgrade raise" in await site.trex(f"snapshot {site.options}", 1)
        await site.crash()
        await site.salvage()
        await site.up()
        await site.trex(f"upgrade raise {site.options}")
        await site.stop(1)
        await site.init("new", "--seed seed --service stall:Stall")
        await site.up()
        assert await site.call("payments") == paid
        await site.stop(1)


async def test_an_edit_is_rejected_or_else_named_until_the_old_code_is_back(tmp_path, caplog):
    named = "replayed under changed code (stall.Stall.pay)"
    async with site_with(tmp_path) as site:
        await site.call("pay", 400)
        paid = await site.call("payments")
        await site.crash()
        site.edit(LOSING)
        for _ in range(2):
            with pytest.raises(StartError, match=r"stall.Stall.pay\. .*--accept-edited-commands"):
                await site.up()
        for site.accepts_edits in (True, False):  # it needs to be accepted only once
            await site.up()
            assert named in site.warnings
            assert named in await site.trex(f"status {site.options}")
            await site.crash()
        assert any(named in str(getattr(each, "trex_fields", "")) for each in caplog.records)
        site.edit(("class Stall:", "# a comment\n\n\nclass Stall:"))
        await site.up()
        assert await site.call("payments") == paid and not site.warnings
        await site.crash()


async def test_salvage_and_a_restore_reject_an_edit_and_other_results(tmp_path):
    named, accept = "under changed code (stall.Stall.pay)", "--accept-edited-commands"
    restore = "init new --voters 1 --seed seed --service stall:Stall"
    async with site_with(tmp_path) as site:
        await site.call("pay", 400)
        await site.call("payments")
        await site.crash()
        site.edit(LOSING)
        assert accept in await site.salvage("--service", "stall:Stall", code=1)
        assert named in await site.salvage("--service", "stall:Stall", accept)
        await site.salvage()
        assert accept in await site.trex(restore, 1)
        assert named in await site.trex(f"{restore} {accept}".replace("new", "edited"))
        site.edit(("cents: int) -> None:", "cents: int) -> None:\n        1 / 0"))
        assert "--accept-new-results" in await site.trex(f"{restore} {accept}", 1)
        said = await site.trex(f"{restore} --accept-new-results")
        assert "with different results (`pay` in slot" in said


HELPERS = "(cents, *moment)", "(self.net(cents), *moment)"
FEES = END, END + """
    def net(self, cents):
        return cents - Fees().fee()


class Fees:
    def fee(self):
        return 0

    def unused(self):
        return 1
"""  # fmt: skip


@pytest.mark.parametrize(
    ("edit", "named"),
    [
        (("return cents -", "return cents +"), "stall.Stall.net"),
        (("return 0", "return 30"), "stall.Fees.fee"),
        (("return 1", "return 2"), None),
        ((GENERATOR, "7"), None),
        (("return self.paid\n", "return self.paid[:]\n"), None),
    ],
    ids=["a helper", "its helper", "an unused method", "a command without calls", "a query"],
)
async def test_only_an_edit_of_what_the_logged_calls_use_is_rejected(tmp_path, edit, named):
    async with site_with(tmp_path, HELPERS, FEES) as site:
        await site.call("pay", 400)
        paid = await site.call("payments")
        await site.crash()
        site.edit(HELPERS, FEES, edit)
        if named:
            with pytest.raises(StartError, match=f"edited code: {named}. "):
                await site.up()
            site.edit(HELPERS, FEES)  # as the error advises
            await site.up()
            await site.stop(1)
            site.edit(HELPERS, FEES, edit)
        await site.up()
        assert await site.call("payments") == paid


async def test_an_edit_behind_a_new_level_and_its_rollback_survive_crashes(tmp_path):
    level = "level_known = 2", "level_known = 3"
    gated = "append((cents,", "append((cents - 30 * (current.level >= 3),"
    async with site_with(tmp_path) as site:
        for edits in ((level, gated), (level, gated), ()):
            await site.call("pay", 400)
            paid = await site.call("payments")
            await site.crash()
            site.edit(*edits)
            await site.up()
            assert await site.call("payments") == paid


async def test_a_class_variable_is_moved_into_the_state_although_the_stop_fails(tmp_path):
    counted = "self.paid.append((cents,", "Stall.last += 1\n        self.paid.append((Stall.last,"
    declared = "    level_known", "    last = 0\n    level_known"
    async with site_with(tmp_path, counted, declared) as site:
        await site.call("pay", 400)
        said = await site.trex(f"snapshot {site.options}", 1)
        assert "Stall.last has changed" in said and "--accept-edited-commands" in said
        assert "--accept-edited-commands" in await site.trex(f"status {site.options}")
        await site.call("pay", 400)
        with pytest.raises(VoterFailedError):
            await site.stop(1)
        site.edit(counted, declared, ("Stall.last", "self.last"), ("last = 0", "last: int = 0"))
        with pytest.raises(StartError, match="--accept-edited-commands"):
            await site.up()
        site.accepts_edits = True
        await site.up()
        await site.stop(1)
        site.accepts_edits = False
        await site.up()
        await site.call("pay", 400)
        assert [each[0] for each in await site.call("payments")] == [1, 2, 3]


async def test_results_of_chance_are_saved_from_a_running_voter_or_accepted(tmp_path):
    chance = "self.paid.append((cents, *moment))", "return self.drawn(moment)"
    drawing = END, END + """
    def drawn(self, moment):
        self.paid.append((int.from_bytes(os.urandom(7)), *moment))
        return self.paid[-1][0]
"""  # fmt: skip
    async with site_with(tmp_path, chance, drawing, ("int) -> None", "int) -> int")) as site:
        drawn = await site.call("pay", 1)
        await site.trex(f"snapshot save file --voter 1 {site.options}")
        await site.call("pay", 2)
        await site.crash()
        with pytest.raises(StartError, match=r"not deterministic.*snapshot save.*--accept-new"):
            await site.up()
        site.accepts = True
        await site.up()
        await site.stop(1)
        site.accepts = False
        await site.up()
        await site.crash()
        await site.init("new", "--seed file")
        await site.up()
        assert [each[0] for each in await site.call("payments")] == [drawn]


class Jammed(Adder):
    def snapshot(self):
        if self.total:
            raise KeyError("gone")
        return super().snapshot()


async def test_a_machine_whose_snapshot_raises_is_restored_by_a_corrected_one(tmp_path):
    site = Site(tmp_path)
    site.code = {"machine": Jammed()}
    await site.init("old")
    await site.up()
    try:
        async with open_driver(site.config, deadline_s=SOON_S) as driver:
            await driver.submit(b"own")
    finally:
        await site.crash()
    await site.salvage()
    said = await site.trex(f"init new --voters 1 --seed seed --machine {__name__}:Jammed", 1)
    assert "KeyError: 'gone'. Use a version of the machine whose `snapshot` works" in said
    await site.init("new", f"--seed seed --machine {__name__}:Adder")
    site.code = {"machine": Adder()}
    await site.up()
    await site.crash()
    assert site.code["machine"].total == 3
