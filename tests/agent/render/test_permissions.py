"""Who may read a rendered file."""

import os
import struct

import pytest

from tests.agent.render.test_renderer import holds, rendering
from tests.agent.render.test_target import opened, switch
from trex_paxos.runtime.system.durable import write_whole
from trex_paxos.runtime.system.portable import IS_LINUX, acl_of

NO_ID = 0xFFFFFFFF
ENTRIES = (0x01, 6, NO_ID), (0x02, 4, 1234), (0x04, 0, NO_ID), (0x10, 4, NO_ID), (0x20, 0, NO_ID)
ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *each) for each in ENTRIES)
"""The owner may read and write, and the user 1234 may read. The group may do nothing."""
on_linux = pytest.mark.skipif(not IS_LINUX, reason="ACLs are kept only on Linux")


@pytest.mark.parametrize(
    ("source", "umask", "mode"),
    [
        ("{{ config.color }}", 0o022, 0o640),
        ("{{ keys('').color }}", 0o000, 0o640),
        ("red{{ config.secret if 'later' in var }}", 0o022, 0o640),
        ("{{ config.color }}", 0o077, 0o600),
        ("red{{ rings()[:0] | join }}", 0o022, 0o644),
    ],
)
async def test_a_new_file_with_keys_is_hidden_from_other_users(tmp_path, source, umask, mode):
    before = os.umask(umask)
    try:
        async with rendering(tmp_path / "f", source):
            await holds(tmp_path / "f", "red")
    finally:
        os.umask(before)
    assert (tmp_path / "f").stat().st_mode & 0o777 == mode


async def test_an_existing_file_stays_readable(tmp_path):
    (tmp_path / "f").touch()
    (tmp_path / "f").chmod(0o644)
    async with rendering(tmp_path / "f"):
        await holds(tmp_path / "f", "red")
    assert (tmp_path / "f").stat().st_mode & 0o777 == 0o644


@on_linux
async def test_the_acl_stays_also_in_a_new_release(tmp_path):
    for release in "12":
        (tmp_path / release).mkdir()
    switch(current := tmp_path / "current", "1")
    (file := current / "f").touch()
    os.setxattr(file, "system.posix_acl_access", ACL)
    with opened(file) as target:
        for release in "12":
            switch(current, release)
            assert await target.write(b"secret")
            assert acl_of(file) == ACL


@on_linux
async def test_a_file_without_an_acl_does_not_inherit_one(tmp_path):
    (file := tmp_path / "f").touch(0o640)
    os.setxattr(tmp_path, "system.posix_acl_default", ACL)
    with opened(file) as target:
        assert await target.write(b"secret")
    assert acl_of(file) == b""


@on_linux
def test_other_replaced_files_keep_their_acl_too(tmp_path):
    (file := tmp_path / "users.toml").touch()
    os.setxattr(file, "system.posix_acl_access", ACL)
    write_whole(file, [b"new"], like=file.stat())
    assert acl_of(file) == ACL
