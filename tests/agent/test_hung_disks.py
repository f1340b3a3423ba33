"""The agent's folders on a disk that hangs."""

from __future__ import annotations

from pathlib import Path

import anyio
import pytest

from tests.helpers.hung_disk import hanging
from tests.helpers.waiting import until, until_async
from trex_paxos.agent.following import Problems
from trex_paxos.agent.life import Agent
from trex_paxos.agent.members import Members
from trex_paxos.agent.reading import read_settings
from trex_paxos.agent.render import target as target_module
from trex_paxos.agent.render.options import FileOptions, RenderError
from trex_paxos.agent.render.target import TargetFile
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.monitoring.problems import LOOK_MS, Undone
from trex_paxos.core.stream.listener_faults import Fault
from trex_paxos.runtime.aio.disk_calls import stalled_paths


def test_problems_are_counted_while_they_cannot_be_saved(tmp_path):
    problems = Problems(lambda: iter([Undone(Fault.CANNOT_JOIN, "members.web")]), tmp_path)
    with hanging(tmp_path) as hung:
        found = [problems.look(number * LOOK_MS) for number in range(1, 100)]
        assert found[-1] and len(until(lambda: hung)) == 1
    assert (tmp_path / "problems.json").exists()


async def test_commands_name_a_hung_run_folder_and_no_reload_begins(tmp_path):
    (file := tmp_path / "agent.toml").write_text('[members.web]\nid = "web"')
    settings, folder = read_settings(file), tmp_path / "run"
    agent = Agent(file, settings, None, Members(settings.members, {}, folder), {}, folder)
    with hanging(folder):
        with pytest.raises(ConfigError, match="run does not answer"):
            await agent._answer({"verb": "status", "name": None})
        await until_async(stalled_paths)
        with pytest.raises(ConfigError, match=r"Reload rejected.*run does not answer"):
            await agent._answer({"verb": "reload", "name": None})
    assert (await agent._answer({"verb": "status", "name": None}))["members"]


async def test_a_hung_write_delays_no_stop_but_keeps_the_lock(tmp_path, monkeypatch):
    options = FileOptions(Path("t"), tmp_path / "file")
    monkeypatch.setattr(target_module, "STOP_S", 0.01)
    target = TargetFile(options)
    with hanging(tmp_path / ".file.new") as hung:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(target.write, b"new")
            await until_async(lambda: hung)
            tasks.cancel_scope.cancel()
        target.close()
        with pytest.raises(RenderError, match="Stop it first"):
            TargetFile(options)

    def is_free():
        try:
            TargetFile(options).close()
        except RenderError:
            return False
        return True

    until(is_free)
