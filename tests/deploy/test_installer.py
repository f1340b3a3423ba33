"""deploy/install/install.py leaves a whole installation, whatever fails.

The files are real. pip and systemd are replaced: tests/e2e/docs/test_install_page.py has the rest.
"""

from __future__ import annotations

import importlib.util
import mmap
import os
import pwd
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tests.helpers.command import ROOT
from tests.helpers.releases import VERSIONS, check_out
from trex_paxos.version import OLDEST_PEER

UNIT = "trex-voter@1"

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="servers run Linux")


def load_script():
    spec = importlib.util.spec_from_file_location("install", ROOT / "deploy/install/install.py")
    script = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(script)
    return script


class Server:
    """A version is a word. All have the same number."""

    def __init__(self, place: Path) -> None:
        self.place, self.script = place, load_script()
        self.link = self.script.LINK = place / "trex"
        self.versions = self.script.VERSIONS = place / "versions"
        self.script.UNITS = self.script.COMMANDS = place / "system"
        self.script.VARIABLES = place / "environment"
        self.versions.mkdir()
        self.script.UNITS.mkdir()
        self.runs: str | None = None
        self.has_failed = False
        self.fails_at = ""
        self.steps: list[tuple[str, str | None]] = []
        """Each step, with the version that the link had."""
        self.real_run = self.script.run
        self.script.run, self.script.build, self.script.unit_is = self.run, self.build, self.unit_is
        self.script.try_out = self.try_out
        self.script.add_user = lambda: None
        self.shown: dict[str, str] = {}
        """By unit, the output of `systemctl show`."""
        self.checks: list[tuple[tuple, dict]] = []

    def linked(self):
        return (self.link / "bin/trex").read_text() if self.link.exists() else None

    def kept(self):
        return sorted((each / "bin/trex").read_text() for each in self.versions.iterdir())

    def step(self, name):
        self.steps.append((name, self.linked()))
        if name == self.fails_at:
            self.fails_at = ""
            raise self.script.InstallError(f"{name} has failed")

    def wheels(self, version):
        folder = self.place / "sent" / version
        folder.mkdir(parents=True, exist_ok=True)
        with zipfile.ZipFile(folder / "trex_paxos-0.5.0-py3-none-any.whl", "w") as wheel:
            wheel.writestr("trex_paxos/code.py", version)
        return folder

    def build(self, environment, wheels):
        shutil.copytree(wheels, environment / "wheel")
        for name in ("bin/trex", "deploy/trex-voter@.service"):
            (environment / name).parent.mkdir()
            (environment / name).write_text(wheels.name)
        self.step("build")

    def try_out(self, environment):
        if not environment.exists():
            raise self.script.InstallError("there is no Python")
        self.step("try")

    def unit_is(self, state, _unit):
        return self.has_failed if state == "failed" else self.runs is not None

    def run(self, program, verb, *words, **options):
        if program == "rm":
            self.real_run(program, verb, *words)
            return
        if verb == "show":
            options["stdout"].write(self.shown.get(words[0], "UnitFileState=\n"))
            return
        if verb == "agent":
            self.checks.append(((program.read_text(), *map(str, words)), options))
            program = "check"
        if verb == "stop":
            self.runs, self.has_failed = None, self.has_failed or self.fails_at == "snapshot"
        self.step(verb if program == "systemctl" else program)
        if verb in ("start", "restart"):
            self.runs, self.has_failed = self.linked(), False

    def do(self, action, version):
        try:
            action(self.wheels(version), [UNIT])
        finally:
            self.script.remove_unused()

    def install(self, *versions):
        for version in versions:
            self.do(self.script.install, version)

    def back_from(self, version):
        self.do(self.script.go_back, version)

    def all_is(self, version):
        unit = (self.script.UNITS / "trex-voter@.service").read_text()
        return self.linked() == self.runs == unit == version


@pytest.fixture
def server(tmp_path):
    """The version "a" runs."""
    made = Server(tmp_path)
    made.install("a")
    made.steps.clear()
    return made


def test_a_version_is_tried_and_synced_before_the_switch_and_the_unit_stops_after_it(server):
    server.install("b")
    assert server.steps[:4] == [("build", "a"), ("try", "a"), ("sync", "a"), ("sync", "b")]
    assert server.steps[-2:] == [("stop", "b"), ("start", "b")]
    assert server.all_is("b") and server.link.is_symlink()


@pytest.mark.parametrize("step", ["build", "try", "sync", "daemon-reload", "snapshot", "start"])
def test_after_a_failure_the_old_version_runs_and_the_new_one_is_removed(server, step):
    server.fails_at = step
    with pytest.raises(server.script.InstallError):
        server.install("b")
    assert server.all_is("a") and "b" not in server.kept()
    server.fails_at = ""
    server.install("b")
    assert server.all_is("b")


@pytest.mark.parametrize("unit", ["trex-agent", "trex-agent.service", "trex-proxy-agent"])
def test_a_running_agent_is_never_stopped_and_a_failed_reload_switches_back(server, unit):
    server.fails_at = "reload"
    with pytest.raises(server.script.InstallError, match=f"journalctl -u {unit}"):
        server.script.install(server.wheels("b"), [unit])
    assert server.all_is("a")
    server.script.install(server.wheels("b"), [unit])
    assert server.steps[-1] == ("reload", "b")
    assert not {"stop", "restart"} & {name for name, _ in server.steps}


def test_if_the_second_agent_refuses_its_reload_the_first_goes_back(server, monkeypatch):
    versions = {"trex-agent": "a", "trex-proxy-agent": "a"}

    def run(program, verb, *words, **limit):
        server.run(program, verb, *words, **limit)
        for unit in words if verb == "reload" else ():
            if unit == "trex-proxy-agent":
                raise server.script.InstallError("refused")
            versions[unit] = server.linked()

    monkeypatch.setattr(server.script, "run", run)
    with pytest.raises(server.script.InstallError, match="-u trex-proxy-agent"):
        server.script.install(server.wheels("b"), list(versions))
    assert ("reload", "b") in server.steps
    assert set(versions.values()) == {server.linked()} == {"a"}


def shown(state="enabled", arguments="/etc/trex/agent.d", more=""):
    start = f"path=/opt/trex/bin/trex ; argv[]=/opt/trex/bin/trex agent run {arguments}"
    return f"ExecStart={{ {start} ; ignore_errors=no ; pid=0 }}\nUnitFileState={state}\n{more}"


@pytest.mark.parametrize("unit", ["trex-agent", "trex-proxy-agent"])
def test_an_enabled_agent_that_the_new_version_rejects_stops_the_upgrade(server, unit):
    server.shown[unit], server.fails_at = shown(), "check"
    with pytest.raises(server.script.InstallError, match=f"{unit} is enabled"):
        server.install("b")
    assert [command for command, _ in server.checks] == [("b", "check", "/etc/trex/agent.d")]
    assert server.steps[-1] == ("check", "a") and server.all_is("a") and server.kept() == ["a"]
    server.install("b")
    assert server.all_is("b")


def test_only_an_upgrade_checks_the_agents(server, monkeypatch):
    server.shown["trex-agent"] = shown("disabled")
    server.install("b")
    server.shown["trex-agent"] = shown()
    server.install("b")
    server.back_from("b")
    monkeypatch.setattr(sys, "argv", ["install.py", "recover", str(server.wheels("c")), UNIT])
    monkeypatch.setattr(os, "umask", lambda _: None)
    server.script.main()
    assert server.all_is("c") and not server.checks


@pytest.mark.parametrize("arguments", ["--run-dir /a --config=/b ${DIR}", "/my dir --run-dir /a"])
def test_an_agent_is_checked_with_the_user_and_the_variables_of_its_unit(server, arguments):
    file = server.place / "agent.env"
    file.write_text("""# A=no\nB = x y \nC="1\\"\n2"\nD='\\$'\nE=a\\\nb\\$\nF=\n""")
    settings = (
        "MainPID=0\nUser=nobody\nGroup=web\nSupplementaryGroups=77\n"
        'Environment=A=1 B=2 "DIR=/my dir"\n'
        f"EnvironmentFiles={file} (ignore_errors=no)\nEnvironmentFiles=/gone (ignore_errors=yes)\n"
    )
    server.shown["trex-agent"] = shown(arguments=arguments, more=settings)
    server.install("b")
    ((command, options),) = server.checks
    assert command == ("b", "check", "/my dir")
    assert (options["user"], options["group"]) == (pwd.getpwnam("nobody").pw_uid, "web")
    assert 77 in options["extra_groups"]
    expected = {"A": "1", "B": "x y", "C": '1"\n2', "D": "\\$", "E": "ab$", "F": ""}
    assert expected.items() <= options["env"].items()


def test_a_unit_that_had_failed_before_is_mended(server):
    server.runs, server.has_failed = None, True
    server.install("a")
    assert server.all_is("a")


def test_the_way_back_survives_a_second_install_and_may_be_repeated(server):
    server.install("b", "b")
    for _ in range(2):
        server.back_from("b")
        assert server.all_is("a")
    server.install("b")
    assert server.all_is("b") and server.kept() == ["a", "b"]


def test_a_machine_that_the_upgrade_has_not_reached_does_not_go_back(server):
    server.install("b")
    server.back_from("c")
    assert server.all_is("b")


def test_without_an_earlier_version_nothing_changes(server):
    with pytest.raises(server.script.InstallError, match="no earlier version"):
        server.back_from("a")
    assert server.all_is("a")


def test_an_old_environment_is_removed_once_no_process_uses_it(server, capsys):
    with (
        (server.link / "bin/trex").open() as file,
        mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ),
    ):
        server.install("b", "c", "d")
    assert server.kept() == ["a", "c", "d"] and "Restart these" in capsys.readouterr().out
    server.install("e")
    assert server.kept() == ["d", "e"]


def test_a_file_of_the_operator_is_never_deleted(server, capsys):
    (server.link / "notes").write_text("mine")
    server.install("b", "c")
    assert [each.read_text() for each in server.versions.glob("*/notes")] == ["mine"]
    assert "not TRex's" in capsys.readouterr().out


@pytest.mark.parametrize("is_link", [False, True])
def test_etc_environment_keeps_its_mode_and_owner(server, is_link):
    file = server.place / "managed" if is_link else server.script.VARIABLES
    server.script.VARIABLES.unlink()
    file.write_text("PASSWORD=secret\n")
    file.chmod(0o600)
    if is_link:
        server.script.VARIABLES.symlink_to(file)
    owner = (os.getuid() or 65534, os.getgid() or 65534)
    os.chown(file, *owner)
    server.install("b")
    assert file.read_text() == "PASSWORD=secret\nTREX_CONFIG=/etc/trex/cluster.toml\n"
    found = file.stat()
    assert (found.st_mode & 0o777, found.st_uid, found.st_gid) == (0o600, *owner)


def test_variables_that_cannot_be_read_are_not_replaced(server):
    variables = server.script.VARIABLES
    variables.unlink()
    variables.symlink_to(variables)  # a loop fails even for root
    with pytest.raises(OSError, match="symbolic links"):
        server.script.set_up_system()
    assert variables.is_symlink()


@pytest.mark.parametrize("name", ["trex-voter@.service", "trex-voter@1.service"])
@pytest.mark.parametrize("mask", [Path.touch, lambda file: file.symlink_to(os.devnull)])
def test_a_masked_unit_stays_masked_and_is_not_stopped(server, name, mask):
    file = server.script.UNITS / name
    file.unlink(missing_ok=True)
    mask(file)
    for action in (server.install, server.back_from):
        with pytest.raises(server.script.InstallError, match=f"masked unit: {UNIT}"):
            action("b")
    assert server.steps == []
    server.script.install(server.wheels("b"), [])
    assert (server.linked(), server.runs, file.read_text()) == ("b", "a", "")


def test_a_command_finds_the_cluster_file_without_etc_environment(server):
    (server.link / "bin/trex").write_text('#!/bin/sh\necho "$TREX_CONFIG" "$@"')
    (server.link / "bin/trex").chmod(0o755)

    def output(**variables):
        command = [server.script.COMMANDS / "trex", "a  b"]
        return subprocess.check_output(command, env=variables, text=True)

    assert output() == "/etc/trex/cluster.toml a  b\n"
    assert output(TREX_CONFIG="mine.toml") == "mine.toml a  b\n"


def test_the_trial_passes_here_and_notices_a_library_that_is_imported_late(tmp_path):
    def tried():
        command = [sys.executable, "-c", load_script().IMPORT_ALL]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)

    assert (ran := tried()).returncode == 0, ran.stderr
    (tmp_path / "starlette.py").touch()
    assert "starlette" in tried().stderr


def test_the_previous_release_passes_the_trial_of_a_downgrade(tmp_path):
    old = check_out(VERSIONS[OLDEST_PEER], tmp_path) / "src"
    (old / "sitecustomize.py").unlink(missing_ok=True)  # it would supply today's names
    script = f"{load_script().IMPORT_ALL}\nprint(trex_paxos.__version__)"
    ran = subprocess.run([sys.executable, "-c", script], cwd=old, capture_output=True, text=True)
    assert ran.stdout.split() == [OLDEST_PEER], ran.stderr


@pytest.mark.parametrize("home", ["/root", "/home"])
def test_a_python_that_systemd_hides_from_the_units_is_rejected(tmp_path, home):
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/python").symlink_to(f"{home}/no-such-python/bin/python3.15")
    script = load_script()
    script.run = lambda *_: None  # outside a unit, it works
    with pytest.raises(script.InstallError, match=f"systemd hides {home}"):
        script.try_out(tmp_path)
