"""With ``allow_empty``, a file is kept only while all its rings wait after a restore."""

from contextlib import closing
from pathlib import Path

import pytest

from tests.agent.render.test_template import facts, for_each, member
from trex_paxos.agent.render.options import FileOptions, IdleRingError, RestoredRingsError
from trex_paxos.agent.render.renderer import Renderer
from trex_paxos.agent.render.target import TargetFile
from trex_paxos.agent.render.template import FileTemplate
from trex_paxos.core.metadata.members.marks import Marks, with_marks
from trex_paxos.core.metadata.members.restoring import MISSED_MS
from trex_paxos.core.stream.listener_faults import Fault

SOURCE = "{{ config.color }} {{ (serving() + serving('web')) | join(' ', 'id') }}"
OLD = "red a web/1"


def stopped(name, lease=0, since_ms=1):
    marks = Marks(grace_ms=MISSED_MS, down="stopped", lease=lease, since_ms=since_ms)
    return member(name, state="down", attributes=with_marks({}, marks))


MISSED = stopped("a"), stopped("web/1")


@pytest.fixture
def write(tmp_path):
    async def write(*members, color="red"):
        """The new text, or the fault if the file was kept."""
        try:
            await renderer.write(facts(*members, color=color))
        except RestoredRingsError:
            assert target.path.read_text() == OLD
            return next(renderer.undone("f")).fault
        return target.path.read_text()

    with closing(TargetFile(FileOptions(Path("t"), tmp_path / "f", allow_empty=True))) as target:
        target.path.write_text(OLD)
        renderer = Renderer(FileTemplate(SOURCE, "t", allow_empty=True), target)
        yield write


async def test_the_file_stays_until_a_first_check_has_passed(write):
    assert await write(*MISSED) == Fault.IDLE_RING
    assert await write(*MISSED, color="blue") == Fault.STALE_FILE
    assert await write(stopped("a", lease=7), stopped("web/1", lease=8)) == Fault.IDLE_RING
    assert await write(member("a"), stopped("web/1", lease=8)) == "red a"


@pytest.mark.parametrize(
    ("others", "text"),
    [([], "red "), ([stopped("a", 7, 2)], "red "), ([stopped("a"), member("b")], "red b")],
    ids=["deleted", "stopped on purpose", "back"],
)
async def test_with_any_other_ring_the_file_is_written(write, others, text):
    await write(*MISSED)
    assert await write(*others, stopped("web/1")) == text


async def test_a_missing_or_empty_file_is_written(write, tmp_path):
    (tmp_path / "f").unlink()
    assert await write(*MISSED) == "red "
    (tmp_path / "f").write_text("")
    assert await write(*MISSED) == "red "


def test_without_allow_empty_the_error_names_the_restore():
    with pytest.raises(IdleRingError, match="The cluster was restored"):
        for_each("{{ m.id }}").text(facts(*MISSED))
