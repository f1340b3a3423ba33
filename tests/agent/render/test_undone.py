"""What a renderer reports as not done."""

import threading
from contextlib import asynccontextmanager, closing
from pathlib import Path

import anyio
import pytest
from msgspec.structs import replace

from tests.agent.render.test_template import facts, for_each, member
from tests.helpers.waiting import SOON_S, until_async
from trex_paxos.agent.render import renderer
from trex_paxos.agent.render.options import FileOptions, IdleRingError, RenderError
from trex_paxos.agent.render.target import TargetFile
from trex_paxos.agent.render.template import FileTemplate
from trex_paxos.core.metadata.commands import Change
from trex_paxos.core.metadata.members.marks import Marks, with_marks
from trex_paxos.core.monitoring.problems import Undone
from trex_paxos.core.stream.listener_faults import Fault

STALE = Undone(Fault.STALE_FILE, "f")
CHANGE = [Change("config", "color", None, None)]


@pytest.fixture
def rendering(tmp_path, monkeypatch):
    monkeypatch.setattr(renderer, "QUIET_S", 0)
    monkeypatch.setattr(renderer, "RETRY_S_MIN", 0.001)

    @asynccontextmanager
    async def rendering(source="{{ config.color }}", pause_s=0, var=None, **options):
        with closing(TargetFile(FileOptions(Path("t"), tmp_path / "f", **options))) as target:
            running = renderer.Renderer(FileTemplate(source, "t", var=var), target, pause_s)
            running.begin(lambda: facts(color="red"))
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(running.run)
                yield running
                tasks.cancel_scope.cancel()

    return rendering


async def reports(running, *undone):
    await until_async(lambda: tuple(running.undone("f")) == undone)


@pytest.mark.parametrize(
    "fault", [{"source": "{{ config.typo }}"}, {"check": "false"}, {"then": "false"}]
)
async def test_a_failed_try_leaves_the_file_stale(rendering, fault):
    async with rendering(**fault) as running:
        await until_async(lambda: not running.is_pending)
        await reports(running, STALE)


async def test_a_try_that_hangs_leaves_the_file_stale_although_nothing_has_failed(rendering):
    turns = threading.Semaphore(1)
    var = {"wait": lambda: turns.acquire(timeout=SOON_S)}
    async with rendering("{{ config.color }} {{ var.wait() }}", var=var) as running:
        await reports(running)
        running.changed(CHANGE)
        await reports(running, STALE._replace(successes=1))
        turns.release()
        await reports(running)


@pytest.mark.parametrize(("then", "successes"), [("true", 1), ("false", 0)])
async def test_a_pause_is_excused_also_after_one_failure(rendering, then, successes):
    async with rendering(pause_s=3600, then=then) as running:
        await until_async(lambda: not running.is_pending)
        running.changed(CHANGE)
        await reports(running, STALE._replace(successes=successes, is_paused=True))


async def test_the_pauses_of_a_command_that_fails_again_are_not_excused(rendering, monkeypatch):
    excused, sleep = [], anyio.sleep

    async def note_pause(seconds):
        if seconds == 3600:
            excused.extend(each.is_paused for each in running.undone("f"))
        await sleep(0)

    monkeypatch.setattr(anyio, "sleep", note_pause)
    async with rendering(pause_s=3600, then="false") as running:
        await until_async(lambda: len(excused) >= 3)
    assert excused[:3] == [True, False, False]


async def test_a_file_that_is_kept_for_an_idle_ring_is_not_stale(rendering):
    async with rendering("{{ serving('web') | join(' ', 'id') }}") as running:
        await reports(running, Undone(Fault.IDLE_RING, "f"))
        running.begin(lambda: facts(member()))
        await reports(running)


def down(why):
    return replace(member(), state="down", attributes=with_marks({}, Marks(grace_ms=1, down=why)))


@pytest.mark.parametrize(
    ("members", "call", "is_idle"),
    [
        ([down("stopped"), member("web/2", state="draining")], "serving('web')", True),
        ([], "members('web')", True),
        ([], "serving('wbe')", False),
        ([member(address="not a word")], "serving('web')", False),
        ([member()], "serving('web') if m.zone == 'b'", False),
    ],
)
def test_only_a_ring_that_should_not_serve_is_idle(members, call, is_idle):
    with pytest.raises(RenderError) as raised:
        for_each("{{ m.address }}", call).text(facts(*members))
    assert isinstance(raised.value, IdleRingError) == is_idle


async def test_a_refused_template_is_reported_until_a_good_one_is_read(rendering, tmp_path):
    async with rendering() as running:
        (tmp_path / "t").write_text("{{")
        running.read_again(tmp_path / "t")
        await reports(running, Undone(Fault.RELOAD_REFUSED, "f"))
        (tmp_path / "t").write_text("good")
        running.read_again(tmp_path / "t")
        await reports(running)
