"""When the renderer writes, without a cluster."""

from __future__ import annotations

import threading
from contextlib import asynccontextmanager, closing
from pathlib import Path

import anyio

from tests.agent.render.test_template import facts
from tests.helpers.waiting import SOON_S, until_async
from trex_paxos.agent.render import renderer
from trex_paxos.agent.render.options import FileOptions
from trex_paxos.agent.render.target import TargetFile
from trex_paxos.agent.render.template import FileTemplate
from trex_paxos.core.metadata.commands import Change


@asynccontextmanager
async def rendering(file, source="{{ config.color }}", pause_s=0, then=None, **var):
    """Yields a function that changes the color, which is red at first."""
    config = {"color": "red"}

    def paint(color):
        config["color"] = color
        running.changed([Change("config", "color", None, None)])

    with closing(TargetFile(FileOptions(Path("t"), file, then=then))) as target:
        running = renderer.Renderer(FileTemplate(source, "t", var=var), target, pause_s)
        running.begin(lambda: facts(**config))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(running.run)
            yield paint
            tasks.cancel_scope.cancel()


async def holds(file, text):
    await until_async(lambda: file.exists() and file.read_text() == text)


async def test_a_slow_template_blocks_no_loop_and_misses_no_change(tmp_path):
    began, go = threading.Event(), threading.Event()

    def wait():
        began.set()
        return threading.current_thread() is not threading.main_thread() and go.wait(SOON_S)

    async with rendering(tmp_path / "f", "{{ var.wait() }} {{ config.color }}", wait=wait) as paint:
        await until_async(began.is_set)
        paint("blue")
        go.set()
        await holds(tmp_path / "f", "True blue")


async def test_a_deleted_file_comes_back(tmp_path, monkeypatch):
    monkeypatch.setattr(renderer, "LOOK_S", 0.01)
    async with rendering(tmp_path / "f"):
        await holds(tmp_path / "f", "red")
        (tmp_path / "f").unlink()
        await holds(tmp_path / "f", "red")


async def test_a_change_waits_for_the_end_of_the_pause(tmp_path, monkeypatch):
    monkeypatch.setattr(renderer, "QUIET_S", 0)
    began_s = anyio.current_time()
    async with rendering(tmp_path / "f", pause_s=0.3) as paint:
        await holds(tmp_path / "f", "red")
        paint("blue")
        await holds(tmp_path / "f", "blue")
    assert anyio.current_time() - began_s > 0.29  # a busy machine only adds time


async def test_a_file_that_then_has_moved_is_not_written_again(tmp_path, monkeypatch):
    waits = []
    move_on_after = anyio.move_on_after

    def counted(seconds, **options):
        waits.append(seconds)
        return move_on_after(seconds, **options)

    monkeypatch.setattr(renderer, "LOOK_S", 0.001)
    monkeypatch.setattr(anyio, "move_on_after", counted)
    then = f'cat "$TREX_FILE" >> {tmp_path}/taken && rm "$TREX_FILE"'
    async with rendering(tmp_path / "f", then=then):
        await until_async(lambda: waits.count(0.001) > 5)
    assert (tmp_path / "taken").read_text() == "red"
