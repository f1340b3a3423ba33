"""The hidden files beside a rendered one break no program that includes the whole folder."""

import errno
import os
import shutil
import subprocess
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from tests.agent.render.test_target import opened, switch
from tests.agent.render.test_template import member
from tests.helpers.command import Ran
from trex_paxos.agent.render import target as target_module
from trex_paxos.agent.render.options import FileOptions
from trex_paxos.agent.render.target import TargetFile

ATTRIBUTES = {"text": '\n#\nListen 1\r"}\\'}
RINGS = {"web": [member("web/1", attributes=ATTRIBUTES)]}
MODULES = Path(os.environ.get("APACHE_MODULES", "/nowhere"))
if not MODULES.exists():
    MODULES = Path("/usr/lib/apache2/modules")
PROGRAMS = {  # the arguments of a check, the main file, and the rendered text
    "apache2": (
        "-t -d . -f main",
        f"LoadModule mpm_event_module {MODULES}/mod_mpm_event.so\nErrorLog log\nInclude sites/",
        "ServerName localhost",
    ),
    "caddy": ("adapt --config main", ":1 {\nimport sites/*\n}", "respond ok"),
    "dnsmasq": ("--test -C main", "conf-dir=sites", "address=/web/127.0.0.1"),
    "haproxy": ("-c -f main -f sites", "global", "listen web\n bind 127.0.0.1:1"),
    "nginx": ("-t -e stderr -p . -c main", "pid pid; include sites/*;", "events {}"),
}


@pytest.fixture
def file(tmp_path):
    """A file of 0.9.0, with all that its crashes could leave."""
    (folder := tmp_path / "sites").mkdir()
    (folder / "f.cfg").write_text("# old\n")
    (folder / ".f.cfg.trex").touch()
    (folder / ".f.cfg.rings").write_bytes(msgspec.json.encode(RINGS))
    for draft in (".f.cfg.new", ".f.cfg.try", "..f.cfg.new.writing", "..f.cfg.rings.writing"):
        (folder / draft).write_text("half a li")
    return folder / "f.cfg"


def is_harmless(folder):
    texts = [each.read_bytes() for each in folder.glob(".*")]
    return all(texts) and {line[:1] for text in texts for line in text.splitlines()} <= {b"", b"#"}


@pytest.mark.parametrize("allow_empty", [False, True])
def test_the_start_converts_the_record_and_removes_drafts(file, allow_empty):
    options = FileOptions(Path("t"), file, then="true", allow_empty=allow_empty)
    for _ in range(2):
        with closing(TargetFile(options)) as target:
            assert is_harmless(file.parent) and not target.is_owed
            assert target.recall()["web"][0].attributes == ATTRIBUTES


def test_a_file_that_is_held_gets_its_record_converted(file, tmp_path, trex_client):
    trex_client.put("other", "key")
    (tmp_path / "t").write_text("{{ config.missing }}")
    assert Ran("render", str(tmp_path / "t"), "--to", str(file), "--once").code == 1
    assert is_harmless(file.parent)


async def test_so_does_the_folder_that_a_link_is_switched_to(file, tmp_path):
    (tmp_path / "other").mkdir()
    switch(link := tmp_path / "current", "other")
    with opened(link / file.name) as target:
        switch(link, "sites")
        assert not await target.write(file.read_bytes())
        assert is_harmless(file.parent)


@pytest.mark.parametrize("damage", [b"", b"\0\0", b'{"web":'])
def test_a_damaged_record_goes_and_an_owed_reload_stays(file, damage):
    file.with_name(".f.cfg.rings").write_bytes(damage)
    file.with_name(".f.cfg.trex").write_bytes(b"\0")
    with opened(file, then="true") as target:
        assert is_harmless(file.parent) and target.is_owed


async def test_on_a_full_disk_the_record_goes_and_the_note_works(file, monkeypatch):
    def full(*_arguments, **_options):
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(target_module, "write_whole", full)
    monkeypatch.setattr(os, "pwrite", full)
    with opened(file, then="true") as target:
        assert not file.with_name(".f.cfg.rings").exists()
        await target.owe()
    with opened(file, then="true") as target:
        assert target.is_owed


@pytest.mark.full
@pytest.mark.parametrize("program", PROGRAMS)
async def test_a_real_program_accepts_the_folder(program, file, tmp_path):
    if not shutil.which(program):
        pytest.skip(f"{program} is not on the PATH")
    arguments, main, text = PROGRAMS[program]
    (tmp_path / "main").write_text(f"{main}\n")
    file.write_text(f"{text}\n")

    def complaint():
        command = [program, *arguments.split()]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, check=False)
        return done.returncode and done.stderr

    assert bool(complaint()) == (program in ("apache2", "caddy"))
    with opened(file, then="true") as target:
        assert not complaint()
        await target.write(f"{text}\n\n".encode())
        above_apaches_longest_line = [member("a", attributes={"a": "x" * 1000})] * 17_000
        await target.remember({"": above_apaches_longest_line}, is_new=True)
        assert target.is_owed and not complaint()
        assert await target.reload() and not complaint()
