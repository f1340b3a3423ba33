"""The examples that are folders behave as their READMEs describe."""

from __future__ import annotations

import json
import re
import runpy
import shutil
import sqlite3
import sys
from importlib import import_module
from pathlib import Path

import httpx
import pytest

from tests.add_ons.service.local import Local
from tests.helpers.readme import blocks, run_block
from trex_paxos.testing import open_cluster

ROOT = Path(__file__).parents[3]
EXAMPLES = ROOT / "examples"


def run_readme(example, folder):
    """Type what the README of an example says, in a folder that looks like the repository."""
    (folder / ".venv").symlink_to(Path(sys.executable).parent.parent)
    (folder / "examples").symlink_to(EXAMPLES)
    (block,) = blocks("sh", EXAMPLES / example / "README.md")
    return run_block(block, folder)


def test_a_rolling_upgrade_of_the_user_service_fails_no_request(tmp_path):
    output = run_readme("user_service", tmp_path)
    (shown,) = blocks("text", EXAMPLES / "user_service" / "README.md")
    count = int(re.search(r"^(\d+) users were added", output, re.MULTILINE)[1])
    assert output.strip() == shown.replace("104", "N").replace("105", str(count)).replace(
        "-N@", f"-{count - 1}@"
    )


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_both_versions_of_the_user_service_do_the_same_until_the_level_is_raised(monkeypatch):
    monkeypatch.syspath_prepend(str(EXAMPLES / "user_service"))
    old, new = (Local(import_module(name).Users) for name in ("users", "users_2"))
    for each in (old, new):
        assert [each("add", email, "Ann") for email in ("Ann@x", "ann@x")] == [1, 2]
        with pytest.raises(sqlite3.IntegrityError):
            each("add", "Ann@x", "Ann")
    new.apply(new.machine.service_level_command(2))
    new("add", "Bob@x", "Bob")
    assert new.restored()("emails") == ["Ann@x", "ann@x", "bob@x"]


@pytest.mark.anyio
async def test_the_booking_app_answers_as_its_readme_shows(monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLES / "booking")
    (console,) = blocks("console", EXAMPLES / "booking" / "README.md")
    shown = re.findall(r"8000(\S+) --json '(.*)'\n(.*)", console)
    app = runpy.run_path(str(EXAMPLES / "booking" / "app.py"))
    async with open_cluster(service=app["Hotel"]) as cluster:
        monkeypatch.setenv("TREX_CONFIG", str(cluster.config_path))
        monkeypatch.delenv("TREX_CREDENTIALS", raising=False)
        web = httpx.AsyncClient(transport=httpx.ASGITransport(app["app"]), base_url="http://app")
        async with app["lifespan"](app["app"]), web:
            for (path, body, answer), code in zip(shown, (201, 409), strict=True):
                got = await web.post(path, json=json.loads(body))
                assert got.status_code == code
                varying = {"made": "", "slot": 0}
                assert got.json() | varying == json.loads(answer) | varying
            assert [each["number"] for each in (await web.get("/nights/2030-05-01")).json()] == [1]
            assert (await web.delete("/bookings/1")).json()["status"] == "cancelled"
            assert (await web.get("/nights/2030-05-01")).json() == []
            assert (await web.get("/bookings/2")).status_code == 404


@pytest.mark.skipif(shutil.which("memcached") is None, reason="memcached is not installed")
def test_requests_find_their_memcached_server_while_the_ring_changes(tmp_path):
    output = run_readme("memcached_ring", tmp_path)
    (shown,) = blocks("text", EXAMPLES / "memcached_ring" / "README.md")
    assert re.sub(r"\d+ (?=[%mu])", "", output).strip() == re.sub(r"\d+ (?=[%mu])", "", shown)
    counts = [
        [int(count) for count in re.findall(r"(\d+) [%mu]", line)] for line in output.splitlines()
    ]
    hits, misrouted, unanswered = zip(*counts, strict=True)
    assert hits[0] == 0 and hits[-1] == 100
    assert all(0 < each < 100 for each in hits[1:-1]), "a part of the keys has another owner"
    assert sum(misrouted) < 10, "a listener is hardly ever behind"
    assert [each > 0 for each in unanswered] == [False, False, True, False, False]
