"""Files whose commands have the same text. The test ends each command and each pause itself."""

import asyncio
from contextlib import ExitStack, asynccontextmanager, closing
from pathlib import Path

import anyio
import pytest

from tests.agent.render.test_template import facts
from tests.helpers.waiting import SOON_S, until_async
from trex_paxos.agent.render import renderer, target
from trex_paxos.agent.render.options import FileOptions, RenderError
from trex_paxos.agent.render.template import FileTemplate
from trex_paxos.core.metadata.commands import Change

PAUSE_S = 3600


class Machine:
    def __init__(self, folder):
        self.folder, self.color, self.files = folder, "red", {}
        self.running = {}
        """The commands and pauses that have begun, each with the future that ends it."""
        self.seen = []
        """For each `then`: its file, and what all files held at its start."""

    def texts(self):
        return " ".join((self.folder / name).read_text() for name in self.files)

    def paint(self, color):
        self.color = color
        for file in self.files.values():
            file.changed([Change("config", "color", None, None)])

    async def hold(self, what):
        self.running[what] = asyncio.get_running_loop().create_future()
        await self.running[what]

    async def run_command(self, options, key, _file):
        if key == "then":
            self.seen.append((options.to.name, self.texts()))
        if getattr(options, key):
            await self.hold(f"{key} {options.to.name}")

    async def only(self, *expected):
        await until_async(lambda: self.running.keys() >= set(expected))
        await anyio.wait_all_tasks_blocked()
        assert self.running.keys() == set(expected)

    async def end(self, kind, error=None):
        """End the one thing that runs, which is of that kind."""
        await until_async(lambda: any(each.startswith(kind) for each in self.running))
        (what,) = self.running
        future = self.running.pop(what)
        future.set_exception(error) if error else future.set_result(None)


@pytest.fixture
def keeping(tmp_path, monkeypatch):
    machine, sleep = Machine(tmp_path), anyio.sleep
    monkeypatch.setattr(target, "run_command", machine.run_command)
    monkeypatch.setattr(renderer, "QUIET_S", 0)
    monkeypatch.setattr(renderer, "RETRY_S_MIN", 0)
    monkeypatch.setattr(
        anyio, "sleep", lambda s: machine.hold("pause") if s == PAUSE_S else sleep(s)
    )

    @asynccontextmanager
    async def keeping(pause_s=0, **files):
        commands = {}
        with ExitStack() as stack:
            async with anyio.create_task_group() as tasks:
                for name, keys in files.items():
                    (tmp_path / name).write_text("old")
                    usual = {"then": "reload", "deadline_s": 10 * SOON_S}
                    options = FileOptions(Path("t"), tmp_path / name, **usual | keys)
                    file = stack.enter_context(closing(target.TargetFile(options, commands)))
                    template = FileTemplate("{{ config.color }}", "t")
                    machine.files[name] = renderer.Renderer(template, file, pause_s)
                    machine.files[name].begin(lambda: facts(color=machine.color))
                    tasks.start_soon(machine.files[name].run)
                yield machine
                tasks.cancel_scope.cancel()

    return keeping


async def test_the_first_run_sees_all_files_and_each_gets_its_own(keeping):
    async with keeping(a={}, b={"check": "slow"}) as machine:
        await until_async(lambda: machine.texts() == "red old")
        await machine.end("check b")
        await machine.end("then")
        await machine.end("then")
        await until_async(lambda: not any(each.is_pending for each in machine.files.values()))
    assert sorted(machine.seen) == [("a", "red red"), ("b", "red red")]


async def test_a_change_waits_for_one_run_and_its_pause_only(keeping, monkeypatch):
    async with keeping(PAUSE_S, a={}, b={}, c={}) as machine:
        await until_async(lambda: machine.seen)
        for name in ("QUIET_S", "WAIT_S_MAX"):  # nor does it wait for the end of its burst
            monkeypatch.setattr(renderer, name, PAUSE_S)
        machine.paint("blue")
        await machine.end("then")
        await machine.only("pause")
        assert machine.texts() == "red red red"
        assert all(next(each.undone("f")).is_paused for each in machine.files.values())
        for _ in range(3):
            await machine.end("pause")
            await machine.end("then")
        await machine.only("pause")
        assert not any(each.is_pending for each in machine.files.values())
    assert [texts for _, texts in machine.seen[1:]] == 3 * ["blue blue blue"]


async def test_no_file_is_replaced_during_a_run(keeping):
    async with keeping(a={}, b={"check": "slow", "deadline_s": 0}) as machine:
        await machine.only("check b", "then a")  # b has used up its deadline
        machine.running.pop("check b").set_result(None)
        await until_async(lambda: machine.files["b"]._turns.awaited_until_s > PAUSE_S**3)
        await machine.end("then a")
        assert machine.texts() == "red old"
        await machine.end("then b")
    assert machine.seen == [("a", "red old"), ("b", "red red")]


async def test_a_file_that_has_hung_holds_up_no_further_run(keeping):
    async with keeping(a={}, b={"check": "hangs", "deadline_s": 0}) as machine:
        await machine.only("check b", "then a")
        machine.running.pop("check b").set_exception(RenderError("killed"))
        await until_async(lambda: "killed" in machine.files["b"].error)
        machine.files["b"]._turns._deadline_s = PAUSE_S
        await machine.end("then a")
        await machine.only("check b")
        machine.paint("blue")
        await machine.only("check b", "then a")


async def test_a_run_that_always_fails_starves_no_other_file(keeping):
    async with keeping(a={}, b={}) as machine:
        for _ in range(2):
            await machine.end("then", RenderError("failed"))
    assert sorted(name for name, _ in machine.seen) == ["a", "b"]


async def test_the_same_checks_take_turns_and_other_commands_do_not(keeping):
    async with keeping(a={"check": "test"}, b={"check": "test", "then": "other"}) as machine:
        await until_async(lambda: all(machine.folder.joinpath(f".{n}.new").exists() for n in "ab"))
        await machine.end("check")
        await until_async(lambda: len(machine.running) == 2)
        assert sorted(each.split()[0] for each in machine.running) == ["check", "then"]
        machine.running.pop(min(machine.running)).set_result(None)
        await machine.only("then a", "then b")
