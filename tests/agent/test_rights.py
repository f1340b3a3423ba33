"""Who may unlist, and what the agent's port allows."""

import os
import stat

import pytest

from tests.agent.machine import request
from tests.helpers.command import Ran


def test_only_its_owner_can_change_the_folder_of_marks(run_dir):
    assert Ran("agent", "unlist", "a").code == 0
    assert stat.S_IMODE(run_dir.stat().st_mode) == 0o700
    for mode in (0o770, 0o707):
        run_dir.chmod(mode)
        assert "other users can write" in Ran("agent", "unlist").err


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")
def test_another_user_is_told_who_may(run_dir):
    verbs = "status", "reload", "relist", "unlist"
    for verb in verbs:  # also loads the modules, which the other user may be unable to read
        assert "No agent runs" in Ran("agent", verb).err
    run_dir.parent.chmod(0o755)
    os.seteuid(65534)
    try:
        refusals = [Ran("agent", verb) for verb in verbs]
    finally:
        os.seteuid(0)
    assert all(each.code == 1 and "Only the agent's user" in each.err for each in refusals)
    assert (run_dir / "unlisted").exists()


def test_a_mark_stays_in_its_folder(run_dir, tmp_path):
    Ran("agent", "unlist")
    (run_dir / "unlisted.a").symlink_to(tmp_path / "other")
    assert Ran("agent", "unlist", "a").code == 0
    assert not (tmp_path / "other").exists()
    assert "[members.NAME]" in Ran("agent", "relist", "web/host/app").err
    assert Ran("agent", "relist").code == 0
    assert not list(run_dir.iterdir())


@pytest.mark.parametrize("address", ["0.0.0.0:8270", "[::]:8270", ":8270", "8270"])
def test_the_port_is_local(tmp_path, address):
    (tmp_path / "a.toml").write_text(f'http = "{address}"')
    assert "not a loopback address" in Ran("agent", "check", str(tmp_path)).err


def test_the_port_only_reads(machine, run_dir, trex_client):
    machine.start()
    assert stat.S_IMODE((run_dir / "agent.sock").stat().st_mode) == 0o600
    machine.until(lambda: request(machine.port, "/v1/members")[0] == 200)
    assert b"trex_listener_" in request(machine.port, "/metrics")[1]
    for path in ("/v1/config", "/v1/config/a", "/v1/changes"):
        status, body = request(machine.port, path)
        assert status == 403 and b"http_insecure" in body
    machine.write("open", "http_insecure = true")
    machine.do("reload")
    machine.until(lambda: request(machine.port, "/v1/config")[0] == 200)
    assert request(machine.port, "/v1/config/a", "PUT", body="1")[0] == 405
    assert trex_client.get("a") is None
    assert request(machine.port, "/v1/sql", "POST", body="select 1")[0] == 403
    assert request(machine.port, "/v1/members", headers={"Host": "example.com"})[0] == 403
