"""A file that is kept for an idle ring is only a note while the rest of it is up to date."""

from contextlib import asynccontextmanager, closing
from pathlib import Path

import anyio
import pytest

from tests.render.test_template import facts, member
from tests.waiting import until_async
from trex_paxos.core.metadata.commands import Change
from trex_paxos.core.stream.listener_faults import Fault
from trex_paxos.render import renderer
from trex_paxos.render.options import FileOptions
from trex_paxos.render.target import TargetFile
from trex_paxos.render.template import FileTemplate

WEB = "{{ serving('web')[0].id }} "
REST = "{{ serving() | join(' ', 'id') }} {{ config.color }} "
IDLE, STALE = [Fault.IDLE_RING], [Fault.STALE_FILE]
both_orders = pytest.mark.parametrize("source", [WEB + REST, REST + WEB], ids=["first", "last"])


@pytest.fixture
def process(tmp_path, monkeypatch):
    monkeypatch.setattr(renderer, "QUIET_S", 0)
    monkeypatch.setattr(renderer, "RETRY_S_MIN", 3600)

    @asynccontextmanager
    async def process(source, then=None):
        """Yields a function that sets the state, and returns the faults after the next try."""

        async def faults(ids, color="red", zone="a"):
            is_first = not state
            state.append(facts(*(member(each, zone=zone) for each in ids.split()), color=color))
            if is_first:
                running.begin(lambda: state[-1])
            running.changed([Change("member", each, None, None) for each in ("a", "web/1")])
            await until_async(lambda: not running.is_pending)
            return [each.fault for each in running.undone("f")]

        state = []
        with closing(TargetFile(FileOptions(Path("t"), tmp_path / "f", then=then))) as target:
            running = renderer.Renderer(FileTemplate(source, "t"), target)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(running.run)
                yield faults
                tasks.cancel_scope.cancel()

    return process


@both_orders
async def test_only_a_change_of_the_rest_makes_the_file_stale(process, source):
    async with process(source) as faults:
        assert await faults("a b web/1") == []
        assert await faults("a b") == IDLE
        assert await faults("a b", zone="unused") == IDLE
        assert await faults("a") == STALE
        assert await faults("a b") == IDLE
        assert await faults("a b", color="blue") == STALE
        assert await faults("") == IDLE
        assert await faults("a web/2") == []
        assert await faults("a") == IDLE


@both_orders
async def test_a_new_process_judges_alike(process, source):
    for ids, expected in [("a b web/1", []), ("a b", IDLE), ("a", STALE), ("a", STALE)]:
        async with process(source) as faults:
            assert await faults(ids) == expected
    async with process(source + "a new line") as faults:
        assert await faults("a b") == STALE


async def test_without_a_record_only_a_file_of_idle_rings_is_trusted(process, tmp_path):
    (tmp_path / ".f.rings").write_text("damaged")
    for source, expected in [(WEB, IDLE), (REST + WEB, STALE)]:
        async with process(source) as faults:
            assert await faults("a") == expected


async def test_a_file_that_then_has_moved_is_judged_too(process):
    async with process(WEB + REST, then='rm "$TREX_FILE"') as faults:
        assert await faults("a b web/1") == []
        assert await faults("a b") == IDLE
        assert await faults("a") == STALE
