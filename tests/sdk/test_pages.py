"""The packages install and work as their READMEs, the manual and the examples say."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple
from uuid import uuid4

import pytest

from tests.agent.machine import Server, request
from tests.e2e.harness import MARK, Child, marked_processes, wait_until_gone
from tests.helpers.command import TREX
from tests.helpers.readme import blocks, run_block
from tests.helpers.waiting import SOON_S, until
from tests.listeners.writes.languages import EXAMPLES
from tests.sdk.drivers import GO_VARIABLES, SDK, build_go, need
from tests.sdk.servers import MANUAL
from trex_paxos import connect_blocking
from trex_paxos.version import VERSION

SOCKET = "unix:dev/http.sock"
VARIABLES = GO_VARIABLES | {
    "TREX": str(SDK.parent),
    "PATH": f"{Path(TREX).parent}:{os.environ['PATH']}",
    "npm_config_offline": "true",
    "GOFLAGS": "-race",  # as for the driver, so that the standard library is compiled only once
}


class Language(NamedTuple):
    """What a package's README says, or takes for granted."""

    fence: str
    lines_max: int
    new_project: str
    program_file: str
    test_file: str
    test_command: str


LANGUAGES = {
    "javascript": Language(
        "js", 10, "npm init --yes", "service.mjs", "service.test.mjs", "node --test"
    ),
    "go": Language("go", 30, "go mod init service", "main.go", "main_test.go", "go test"),
}


def programs(language: str) -> list[str]:
    return blocks(LANGUAGES[language].fence, SDK / language / "README.md")


def commands(language: str) -> list[str]:
    """The README's first three commands."""
    return blocks("sh", SDK / language / "README.md")[0].splitlines()


def create_project(language: str, folder: Path, program: str) -> None:
    need(*(("go", "gcc") if language == "go" else ("node", "npm")))
    run_block(LANGUAGES[language].new_project, folder, **VARIABLES)
    (folder / LANGUAGES[language].program_file).write_text(program)


def in_javascript(folder: Path, program: str) -> list:
    create_project("javascript", folder, program)
    run_block(commands("javascript")[1], folder, **VARIABLES)
    assert not (folder / "node_modules/trex-paxos").is_symlink()
    licence = (folder / "node_modules/trex-paxos/LICENSE").read_text()
    assert licence == (SDK.parent / "LICENSE").read_text()
    return [shutil.which("node"), folder / "service.mjs"]


def in_go(folder: Path, program: str) -> list:
    create_project("go", folder, program)
    run_block(commands("go")[1], folder, **VARIABLES)
    return [build_go(folder, folder / "service")]


def page_at(port: int) -> tuple[int, bytes]:
    """The status is 0 if nothing listens yet."""
    try:
        return request(port, "/")
    except ConnectionRefusedError:
        return 0, b""


@pytest.mark.parametrize("language", LANGUAGES)
def test_the_readmes_service_is_short(language):
    assert len(programs(language)[0].splitlines()) <= LANGUAGES[language].lines_max
    assert len(commands(language)) == 3


@pytest.mark.e2e
@pytest.mark.parametrize("language", LANGUAGES)
def test_the_readmes_commands_and_its_test_run_as_printed(language, ports):
    told, port, mark = LANGUAGES[language], next(ports), uuid4().hex
    variables = VARIABLES | {MARK: mark, "TREX_DEV_ETCD_PORT": str(next(ports))}
    with tempfile.TemporaryDirectory(prefix="trex-test-") as name:  # a socket needs a short path
        folder, typed = Path(name), "\n".join(commands(language)).replace("8080", str(port))
        create_project(language, folder, programs(language)[0])
        command = [shutil.which("env"), "-C", folder, "setsid", "bash", "-ec", typed]
        shell = Child("shell", command, folder / "shell.log", variables)
        try:
            shell.wait_for_line("leading$", 4 * SOON_S)
            with connect_blocking(folder / "dev/cluster.toml", deadline_s=SOON_S) as client:
                client.put("web/greeting", "hello")
                until(lambda: (found := client.member("web/1")) and found.state == "up")
            until(lambda: page_at(port) == (200, b"hello"))
        finally:
            os.killpg(shell.pid, signal.SIGKILL)
            shell.kill()
        (folder / told.test_file).write_text(programs(language)[-1])
        assert f"`{told.test_command}`" in (SDK / language / "README.md").read_text()
        assert re.search("PASS|pass 1", run_block(told.test_command, folder, **variables))
        assert wait_until_gone(list(marked_processes(mark)), SOON_S) == []


@pytest.mark.e2e
def test_the_readmes_router_in_go_fails_no_request_while_its_agent_is_away(
    site, agent, ports, tmp_path
):
    command = in_go(tmp_path, programs("go")[1].replace(SOCKET, agent.address))
    server, port, is_over = Server(next(ports)), next(ports), threading.Event()
    site.client.join("web/routed", address=f"127.0.0.1:{server.port}")
    router, statuses = site.run("router", *command, f"127.0.0.1:{port}"), []

    def keep_asking():
        while not is_over.wait(0.005):
            statuses.append(request(port, f"/{len(statuses)}")[0])

    def wait_for_requests():
        before = len(statuses)
        until(lambda: len(statuses) > before + 20)

    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        for undo in (server.stop, partial(site.client.leave, "web/routed"), router.kill):
            stack.callback(undo)
        until(lambda: page_at(port)[0] == 200)
        callers = [pool.submit(keep_asking) for _ in range(3)]
        try:
            agent.reload()
            assert agent.child.terminate(SOON_S) == 0
            wait_for_requests()
            agent.start()
            agent.wait()
            wait_for_requests()
        finally:
            is_over.set()
        assert [each.result() for each in callers] == [None] * 3 and {*statuses} == {200}
        assert "DATA RACE" not in router.output


def test_the_packages_have_no_dependencies_and_npm_gets_the_products_version():
    package = json.loads((SDK / "javascript/package.json").read_text())
    assert package["version"] == VERSION and "dependencies" not in package
    assert "require" not in (SDK / "go/go.mod").read_text()


@pytest.mark.e2e
@pytest.mark.full
@pytest.mark.parametrize("language", LANGUAGES)
def test_the_readmes_service_registers_leads_and_reads(language, site, agent, ports, tmp_path):
    build = in_go if language == "go" else in_javascript
    command = build(tmp_path, programs(language)[0].replace(SOCKET, agent.address))
    client, member, port = site.client, f"web/{language}", next(ports)
    client.put("web/greeting", language)
    service = site.run(language, *command, member, "127.0.0.1", str(port))
    service.wait_for_line("leading", SOON_S)
    until(lambda: (found := client.member(member)) and found.state == "up")
    assert client.member(member).address == f"127.0.0.1:{port}"
    assert request(port, "/") == (200, language.encode())

    (lead,), lines = client.elections("web/leader"), service.line_count
    assert lead.value == member
    client.revoke(lead.lease)
    service.wait_for_line("leading", SOON_S, lines)
    service.kill()
    (lead,) = client.elections("web/leader")
    client.revoke(lead.lease)


@pytest.mark.e2e
@pytest.mark.full
def test_the_manuals_leader_resigns_while_its_check_fails(site, agent, ports, tmp_path):
    program = blocks("js", MANUAL)[-1].replace("unix:web/http.sock", agent.address)
    client, health = site.client, Server(next(ports))
    url = f"http://127.0.0.1:{health.port}"
    try:
        leader = site.run("resigning", *in_javascript(tmp_path, program), HEALTH_URL=url)
        leader.wait_for_line("leading", SOON_S)
    finally:
        health.stop()
    until(lambda: not client.elections("web/leader"))
    with client.election("web/leader"):
        health.start()
        try:
            until(lambda: len(client.elections("web/leader")) == 2)
        finally:
            health.stop()
        lines = leader.line_count
    until(lambda: not client.elections("web/leader"))
    assert leader.running and leader.line_count == lines, "it fell ill in the queue"
    leader.kill()


@pytest.mark.e2e
@pytest.mark.full
def test_the_example_in_go_works_until_it_loses_its_lock(site, agent, tmp_path):
    program = build_go(EXAMPLES, tmp_path / "lock")
    holder = site.run("example", program, "-work", "10m", "web/job", agent.address)
    token = int(holder.wait_for_line(r"working with token (\d+)", SOON_S)[1])
    (claim,) = site.client.locks("web/job")
    site.client.revoke(claim.lease)
    holder.wait_for_line("^stopped$", SOON_S)
    assert holder.wait(SOON_S) == 1 and claim.token == token


def test_the_package_for_go_installs_from_a_repositorys_address(tmp_path):
    """Git finds the address in a directory, and may use no network."""
    need("git")
    repository, project = tmp_path / "team/trex.git", tmp_path / "project"
    shutil.copytree(SDK / "go", repository / "sdk/go")
    settings = {
        f"url.file://{tmp_path}/.insteadOf": "https://git.invalid/",
        "protocol.allow": "never",
        "protocol.file.allow": "always",
        "user.name": "test",
        "user.email": "test@git.invalid",
    }
    variables = VARIABLES | {
        "GIT_CONFIG_GLOBAL": str(tmp_path / "gitconfig"),
        "GOPRIVATE": "git.invalid",
        "GOMODCACHE": str(tmp_path / "modules"),
        "GOFLAGS": "-modcacherw",
    }
    setup = [f"git config --global '{name}' {value}" for name, value in settings.items()]
    setup += ["git init -q", "git add .", "git commit -qm first", "git rev-parse HEAD"]
    commit = run_block("\n".join(setup), repository, **variables).split()[-1]
    project.mkdir()
    create_project("go", project, programs("go")[0])
    install = blocks("sh", SDK / "go/README.md")[1]
    install = install.replace("HOST/REPO", "git.invalid/team/trex").replace("COMMIT", commit)
    run_block(install, project, **variables)
    shutil.rmtree(repository)
    run_block("go build -race -buildvcs=false", project, **variables)
    assert commit[:12] in (project / "go.sum").read_text()
