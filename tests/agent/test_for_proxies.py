"""The agent of trex-proxy-agent.service has its own name, and refuses what root should not run."""

from __future__ import annotations

import os
import re
import subprocess

import pytest

from tests.helpers.readme import README
from trex_paxos.agent.reading import guess_name, read_settings
from trex_paxos.core.cluster import ConfigError

UNIT = (README.parent / "deploy" / "trex-proxy-agent.service").read_text()
NOBODY = 65534
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.fixture
def folder(tmp_path, monkeypatch):
    for name, value in re.findall(r"^Environment=(\w+)=(.*)", UNIT, re.MULTILINE):
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("HOSTNAME", "m1")
    folder = tmp_path / "proxy.d"
    folder.mkdir()
    (folder / "a.toml").write_text('[files.a]\ntemplate = "../a.j2"\nto = "a"\nthen = "sh reload"')
    (folder / "reload").touch()
    (tmp_path / "a.j2").touch()
    return folder


def test_its_name_differs_from_that_of_the_other_agent(folder, monkeypatch):
    assert read_settings(folder).name == guess_name(folder) == "proxy-m1"
    monkeypatch.delenv("TREX_PROXY_AGENT")
    assert read_settings(folder).name == "agent-m1"


@pytest.mark.parametrize("text", ['http = "127.0.0.1:8270"', 'store = "s"', '[members.a]\nid="a"'])
def test_it_only_keeps_files(folder, text):
    (folder / "b.toml").write_text(text)
    with pytest.raises(ConfigError, match=r"b\.toml: .* may only render files"):
        read_settings(folder)


def test_a_missing_template_does_not_stop_it(folder):
    (folder / "../a.j2").unlink()
    assert list(read_settings(folder).files) == ["a"]


@needs_root
@pytest.mark.parametrize("name", [".", "a.toml", "reload", "../a.j2"])
@pytest.mark.parametrize(
    ("owner", "group", "mode"), [(NOBODY, 0, 0o755), (0, NOBODY, 0o775), (0, 0, 0o757)]
)
def test_it_refuses_what_another_user_can_change(folder, name, owner, group, mode):
    os.chown(folder / name, owner, group)
    (folder / name).chmod(mode)
    with pytest.raises(ConfigError, match="another user can change") as refusal:
        read_settings(folder)
    subprocess.run(["sh", "-c", str(refusal.value).split("`")[1]], check=True)
    assert list(read_settings(folder).files) == ["a"]
