"""An empty ring keeps its last members, while the rest of its file stays up to date."""

import os
from contextlib import asynccontextmanager, closing
from pathlib import Path

import anyio
import pytest

from tests.agent.render.test_restored_rings import stopped
from tests.agent.render.test_template import facts, member
from tests.helpers.command import Ran
from tests.helpers.waiting import until_async
from trex_paxos.agent.render import renderer
from trex_paxos.agent.render.options import FileOptions
from trex_paxos.agent.render.target import TargetFile
from trex_paxos.agent.render.template import FileTemplate
from trex_paxos.core.metadata.commands import Change
from trex_paxos.core.metadata.members.marks import Cause, Marks, with_marks
from trex_paxos.core.stream.listener_faults import Fault
from trex_paxos.runtime.system import durable

WEB = "[{% for m in serving('web') if m.zone == 'a' %}{{ m.id }}{{ m.address[:0] }}{% endfor %}]"
REST = "{{ serving() | join(' ', 'id') }}"
BOTH = WEB + REST
NEEDS_A_SERVER = 'grep -q web "$TREX_FILE"'
IDLE, STALE = Fault.IDLE_RING, Fault.STALE_FILE


def standby(name):
    marks = Marks(grace_ms=1, lease=1, down="stopped", error=Cause.STANDBY.value + "exit status 1")
    return member(name, state="down", attributes=with_marks({}, marks))


@pytest.fixture
def file(tmp_path):
    return tmp_path / "f"


@pytest.fixture
def process(file, monkeypatch):
    monkeypatch.setattr(renderer, "QUIET_S", 0)
    monkeypatch.setattr(renderer, "RETRY_S_MIN", 3600)

    @asynccontextmanager
    async def process(source=BOTH, **options):
        """Yields a function that sets the members, and returns the text and any fault."""

        async def render(*members):
            is_first = not state
            state.append(facts(*(member(m) if isinstance(m, str) else m for m in members)))
            if is_first:
                running.begin(lambda: state[-1])
            running.changed([Change("member", each, None, None) for each in ("a", "web/1")])
            await until_async(lambda: not running.is_pending)
            faults = [each.fault for each in running.undone("f")]
            return file.read_text() if file.exists() else None, *faults

        state, chosen = [], FileOptions(Path("t"), file, **options)
        with closing(TargetFile(chosen)) as target:
            template = FileTemplate(source, "t", allow_empty=chosen.allow_empty)
            running = render.renderer = renderer.Renderer(template, target)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(running.run)
                yield render
                tasks.cancel_scope.cancel()

    return process


@pytest.mark.parametrize(
    ("web", "fault"),
    [
        ([], IDLE),
        ([member(state="draining")], IDLE),
        ([stopped("web/1")], IDLE),
        ([standby("web/2")], STALE),
        ([member(address=None)], STALE),
        ([member("web/2", zone="b")], STALE),
    ],
    ids=["gone", "drained", "restored", "no primary", "left out", "filtered out"],
)
@pytest.mark.parametrize("check", [None, "true"])
async def test_only_the_empty_ring_keeps_its_last_members(process, web, fault, check):
    async with process(check=check) as render:
        assert await render("a", "b", "web/1") == ("[web/1]a b",)
        assert await render("a", *web) == ("[web/1]a", fault)
        assert "the last members of the ring 'web'" in render.renderer.error
    async with process(check=check) as render:
        assert await render("c", *web) == ("[web/1]c", fault)
        assert await render(*web) == ("[web/1]c", fault)
        assert await render("web/3") == ("[web/3]c", IDLE)
        assert await render("d", "web/3") == ("[web/3]d",)


async def test_a_list_of_all_members_stays_current_while_none_serves(process):
    async with process(WEB + "{{ members('web') | join(' ', 'state') }}") as render:
        await render("web/1")
        assert await render(member(state="draining")) == ("[web/1]draining", IDLE)


@pytest.mark.parametrize("others", [[], [member("web/9", zone="b")]], ids=["alone", "filtered"])
async def test_a_member_on_standby_is_dropped_and_does_not_return(process, others):
    async with process() as render:
        await render("a", "web/1", *others)
        assert await render("a", standby("web/1"), *others) == ("[]a", STALE)
    async with process() as render:
        assert await render("b") == ("[]b", IDLE)


async def test_only_the_member_on_standby_is_dropped(process):
    async with process(check=NEEDS_A_SERVER) as render:
        await render("a", "web/1", "web/2")
        assert await render("a", standby("web/1")) == ("[web/2]a", STALE)


async def test_dropping_a_member_on_standby_may_leave_no_text(process):
    async with process("{{ serving('web') | join(' ', 'id') }}") as render:
        await render("web/1")
        assert await render(standby("web/1")) == ("", STALE)


@pytest.mark.parametrize(
    "how", [{"check": NEEDS_A_SERVER}, {"source": "[{{ serving('web')[0].id }}]" + REST}]
)
async def test_if_the_empty_list_is_rejected_the_rest_is_still_rendered(process, how):
    async with process(**how) as render:
        await render("a", "web/1")
        assert await render("b", standby("web/1")) == ("[web/1]b", STALE)
        assert "still lists a member that is on standby" in render.renderer.error


@pytest.mark.parametrize(
    ("check", "expected"),
    [(None, (None, STALE)), (NEEDS_A_SERVER, (None, STALE)), ("true", ("[]a", IDLE))],
)
async def test_a_ring_without_last_members_needs_a_check_that_accepts_it(
    process, file, check, expected
):
    file.with_name(".f.rings").write_text("damaged")
    async with process(check=check) as render:
        assert await render("a") == expected


async def test_a_file_that_holds_up_no_other_ring_is_not_stale(process):
    async with process(WEB) as render:
        assert await render("a") == (None, IDLE)


async def test_a_check_does_not_let_a_restore_or_a_wrong_filter_empty_a_list(process, file):
    file.write_text("old")
    async with process(check="true") as render:
        assert await render("a", stopped("web/1")) == ("old", STALE)
        assert await render("a", member(zone="b")) == ("old", STALE)
        await render("a", "web/1")
    async with process(BOTH.replace("'a'", "'typo'"), check="true") as render:
        assert await render("a", "web/1") == ("[web/1]a", STALE)


@pytest.mark.parametrize("record", [None, "", "# {\n#  "], ids=["none", "empty", "truncated"])
@pytest.mark.parametrize("check", [None, "true"])
async def test_a_file_without_a_record_stays_while_any_ring_is_empty(process, file, record, check):
    file.write_text("old")
    if record is not None:
        file.with_name(".f.rings").write_text(record)
    async with process(check=check, then=f"touch {file}.loaded") as render:
        assert await render("a") == ("old", STALE)
        error = render.renderer.error
        assert "the ring 'web' is empty" in error and "move the file away" in error
        assert "allow" not in error and ("add a check" in error) == (check is None)
        assert not file.with_suffix(".loaded").exists()
        assert await render("a", "web/1") == ("[web/1]a",)


async def test_moving_the_file_away_accepts_the_empty_ring(process, file):
    file.write_text("old")
    async with process(check="true") as render:
        await render("a")
        file.unlink()
        assert await render("a") == ("[]a", IDLE)
    async with process(check="true") as render:
        assert await render("b") == ("[]b", IDLE)


@pytest.mark.parametrize(
    ("old", "options"), [("", {}), ("[]a", {}), ("old", {"allow_empty": True})]
)
async def test_a_file_that_loses_nothing_or_may_be_empty_gets_a_record(process, file, old, options):
    file.write_text(old)
    async with process(check="true", **options) as render:
        assert (await render("a"))[0] == "[]a"
    async with process(check="true") as render:
        assert await render("b") == ("[]b", IDLE)


async def test_a_text_that_lists_no_ring_gets_a_record_too(process):
    async with process("closed", check="true") as render:
        assert await render("a") == ("closed",)
    async with process(BOTH, check="true") as render:
        assert await render("a") == ("[]a", IDLE)


async def test_the_record_is_synced(process, file, monkeypatch):
    synced, sync = set(), durable.sync_file
    monkeypatch.setattr(
        durable, "sync_file", lambda fd: (synced.add(os.fstat(fd).st_ino), sync(fd))
    )
    async with process() as render:
        await render("a", "web/1")
    assert file.with_name(".f.rings").stat().st_ino in synced


async def test_members_that_allow_empty_has_removed_do_not_return(process):
    async with process() as render:
        await render("a", "web/1")
    async with process(allow_empty=True) as render:
        assert await render("a") == ("[]a",)
    async with process() as render:
        assert await render("a") == ("[]a", IDLE)


async def test_an_edit_outlasts_changes_that_leave_the_ring_empty(process, file, monkeypatch):
    monkeypatch.setattr(renderer, "LOOK_S", 0.001)
    async with process() as render:
        await render("a", "web/1")
        await render("a", member(state="draining"))
        file.write_text("by hand")
        await until_async(lambda: renderer.EDITED in render.renderer.error)
        assert (await render("a"))[0] == "by hand"
        assert await render("a", "web/2") == ("[web/2]a",)


def test_once_writes_the_rest_runs_then_and_fails(trex_client, tmp_path, file):
    trex_client.join("a")
    trex_client.put("color", "red")
    (tmp_path / "t").write_text(REST + " {{ config.color }}")
    words = "render", str(tmp_path / "t"), "--to", str(file), "--once"
    assert Ran(*words).code == 0
    trex_client.leave("a")
    trex_client.put("color", "blue")
    ran = Ran(*words, "--then", f'cp "$TREX_FILE" {tmp_path}/loaded')
    assert ran.code == 1 and "serving('') is empty" in ran.err
    assert (tmp_path / "loaded").read_text() == "a blue"
