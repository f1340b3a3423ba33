"""Replacing the file, and the commands around that."""

from __future__ import annotations

import errno
import os
from contextlib import closing
from pathlib import Path

import anyio
import pytest

from tests.agent.render.test_renderer import holds, rendering
from tests.helpers.waiting import until_async
from trex_paxos.agent.render import commands, renderer
from trex_paxos.agent.render import target as target_module
from trex_paxos.agent.render.options import FileOptions, RenderError
from trex_paxos.agent.render.renderer import why_unwritten
from trex_paxos.agent.render.target import TargetFile
from trex_paxos.runtime.system import durable


@pytest.fixture
def file(tmp_path):
    (tmp_path / "f").write_text("old")
    return tmp_path / "f"


def opened(file, check=None, then=None, deadline_s=60):
    options = FileOptions(Path("t"), file, check, then, deadline_s=deadline_s, folder=file.parent)
    return closing(TargetFile(options))


def is_untouched(file):
    names = {each.name for each in file.parent.iterdir()}
    return file.read_text() == "old" and names == {"f", ".f.trex"}


async def test_only_new_text_that_passes_the_check_is_written(file):
    with opened(file, 'grep -q good "$TREX_FILE"', "true") as target:
        assert not await target.write(b"old")
        with pytest.raises(RenderError, match="--check exited with code 1"):
            await target.write(b"bad")
        assert is_untouched(file) and not await target.reload()
        assert await target.write(b"good") and file.read_text() == "good"
        assert await target.reload() and not await target.reload()


async def test_a_link_the_mode_and_the_owner_stay(file):
    link = file.with_name("link")
    link.symlink_to(file.name)
    file.chmod(0o640)
    owner = os.getuid() or 1234
    os.chown(file, owner, -1)
    with opened(link) as target:
        await target.write(b"new")
    assert link.is_symlink() and file.read_text() == "new"
    assert (file.stat().st_mode & 0o777, file.stat().st_uid) == (0o640, owner)


def switch(link, to):
    link.unlink(missing_ok=True)
    link.symlink_to(to)


@pytest.fixture
def current(tmp_path):
    """A link to the first of the folders 1 and 2."""
    (tmp_path / "1").mkdir()
    (tmp_path / "2").mkdir()
    switch(tmp_path / "current", "1")
    return tmp_path / "current"


async def test_the_file_its_lock_and_its_commands_follow_a_switched_link(tmp_path, current):
    with opened(current / "f", then='cp "$TREX_FILE" loaded') as target:
        await target.write(b"one")
        switch(current, "2")
        assert await target.write(b"two") and await target.reload()
        assert (tmp_path / "1/f").read_text() == "one"
        assert (tmp_path / "2/f").read_text() == (tmp_path / "2/loaded").read_text() == "two"
        with opened(tmp_path / "1/f"), pytest.raises(RenderError, match="another `trex render`"):
            opened(tmp_path / "2/f")
        assert not await target.has_moved()
        switch(current, "1")
        assert await target.has_moved()


async def test_a_private_file_stays_private_in_a_new_release(tmp_path, current):
    with opened(current / "f") as target:
        await target.write(b"secret")
        (current / "f").chmod(0o640)
        switch(current, "2")
        await target.write(b"secret")
    assert (tmp_path / "2/f").stat().st_mode & 0o777 == 0o640


async def test_an_owed_then_follows_a_switched_link(tmp_path, current):
    (tmp_path / "2/f").write_text("one")
    with opened(current / "f", then="true") as target:
        await target.write(b"one")
        switch(current, "2")
        assert not await target.write(b"one")
    with opened(current / "f", then="true") as target:
        assert await target.reload()


async def test_two_writers_outlast_a_swap_of_their_links(tmp_path, current):
    switch(spare := tmp_path / "spare", "2")
    with opened(current / "f") as first, opened(spare / "f") as second:
        switch(current, "2")
        switch(spare, "1")
        with pytest.raises(RenderError, match="another `trex render`"):
            await first.write(b"first")
        assert await second.write(b"second") and await first.write(b"first")
    assert (current / "f").read_text() == "first" and (spare / "f").read_text() == "second"


async def test_a_link_that_leads_nowhere_is_an_error_until_it_does(tmp_path, current):
    with opened(current / "f") as target:
        switch(current, "3")
        with pytest.raises(FileNotFoundError):
            await target.write(b"one")
        (tmp_path / "3").mkdir()
        assert await target.write(b"one") and (tmp_path / "3/f").read_text() == "one"


async def test_a_new_release_gets_its_file_without_a_change(current, monkeypatch):
    monkeypatch.setattr(renderer, "LOOK_S", 0.01)
    async with rendering(current / "f"):
        await holds(current / "f", "red")
        switch(current, "2")
        await holds(current / "f", "red")
        (current.parent / "1/f").write_text("outdated")
        switch(current, "1")
        await holds(current / "f", "red")


async def test_no_command_can_report_to_systemd(file, monkeypatch):
    monkeypatch.setenv("NOTIFY_SOCKET", str(file.with_name("notify")))
    with opened(file, *['test -z "$NOTIFY_SOCKET"'] * 2) as target:
        assert await target.write(b"new") and await target.reload()


async def test_a_killed_command_leaves_no_other_process_group(file):
    os.mkfifo(pipe := file.with_name("pipe"))
    with opened(file, "timeout 60 sh -c '(sleep 30; echo alive) >pipe' | cat") as target:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(target.write, b"new")
            reader = await anyio.open_file(pipe)
            tasks.cancel_scope.cancel()
    async with reader:
        assert await reader.read() == ""


async def test_a_full_disk_leaves_the_old_file(file, monkeypatch):
    def fail(_descriptor):
        raise OSError(errno.ENOSPC, "No space")

    monkeypatch.setattr(durable, "sync_file", fail)
    with opened(file) as target, pytest.raises(OSError, match="No space"):
        await target.write(b"new")
    assert is_untouched(file)


async def test_a_command_that_hangs_has_failed(file):
    with opened(file, "sleep 600", deadline_s=0.05) as target:
        with pytest.raises(RenderError, match="--check was killed"):
            await target.write(b"new")
        assert is_untouched(file)


def test_a_second_writer_and_a_folder_are_refused(file):
    with opened(file), pytest.raises(RenderError, match="another `trex render`"):
        opened(file)
    with pytest.raises(OSError, match="not a regular file"):
        opened(file.parent)


async def test_a_failed_check_that_may_have_read_the_old_file_says_so(file):
    with opened(file, "grep -q good f") as target, pytest.raises(RenderError, match="TREX_FILE"):
        await target.write(b"good")


async def test_a_mounted_file_gets_advice_and_no_reload(file, monkeypatch):
    def fail(_old, _new):
        raise OSError(errno.EBUSY, "busy")

    monkeypatch.setattr(target_module, "move_whole", fail)
    with opened(file, then="true") as target:
        with pytest.raises(OSError, match="busy") as caught:
            await target.write(b"new")
        assert is_untouched(file) and not await target.reload()
    assert "Mount its directory" in why_unwritten(file, caught.value)


async def test_a_deleted_note_is_made_again(file):
    with opened(file, then="true") as target:
        await target.write(b"new")
        file.with_name(".f.trex").unlink()
        await target.write(b"new")
        with pytest.raises(RenderError, match="another `trex render`"):
            opened(file)
    with opened(file, then="true") as target:
        assert await target.reload()


@pytest.mark.parametrize("ends", [True, False])
async def test_a_cancelled_then_stays_owed_unless_it_ends_soon(file, monkeypatch, ends):
    monkeypatch.setattr(commands, "LAST_CHANCE_S", 60 if ends else 0)
    with opened(file, then="touch began; until test -e go; do sleep 0.01; done") as target:
        await target.write(b"new")
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(target.reload)
            await until_async(file.with_name("began").exists)
            tasks.cancel_scope.cancel()
            if ends:
                file.with_name("go").touch()
    with opened(file, then="true") as target:
        assert await target.reload() != ends
