"""The packages install and work as their READMEs, the manual and the examples say."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from tests.agent.machine import Server, request
from tests.helpers.readme import blocks, run_block
from tests.helpers.waiting import SOON_S, until
from tests.listeners.writes.languages import EXAMPLES
from tests.sdk.drivers import GO_VARIABLES, SDK, build_go, need
from tests.sdk.servers import MANUAL
from trex_paxos.version import VERSION

SOCKET = "unix:/var/lib/trex/api/http.sock"


def install(language: str, folder: Path, first: str) -> None:
    (command,) = blocks("sh", SDK / language / "README.md")
    variables = {"TREX": str(SDK.parent), "npm_config_offline": "true", **GO_VARIABLES}
    run_block(f"{first}\n{command}", folder, **variables)


def in_javascript(folder: Path, program: str) -> list:
    need("node", "npm")
    install("javascript", folder, "npm init --yes")
    assert not (folder / "node_modules/trex-paxos").is_symlink()
    licence = (folder / "node_modules/trex-paxos/LICENSE").read_text()
    assert licence == (SDK.parent / "LICENSE").read_text()
    (folder / "service.mjs").write_text(program)
    return [shutil.which("node"), folder / "service.mjs"]


def in_go(folder: Path, program: str) -> list:
    need("go")
    install("go", folder, "go mod init service")
    (folder / "main.go").write_text(program)
    return [build_go(folder, folder / "service")]


SERVICES = {"javascript": ("js", 10, in_javascript), "go": ("go", 30, in_go)}


@pytest.mark.parametrize("language", SERVICES)
def test_the_readmes_service_is_short(language):
    fence, lines_max, _ = SERVICES[language]
    (program,) = blocks(fence, SDK / language / "README.md")
    assert len(program.splitlines()) <= lines_max


def test_the_packages_have_no_dependencies_and_npm_gets_the_products_version():
    package = json.loads((SDK / "javascript/package.json").read_text())
    assert package["version"] == VERSION and "dependencies" not in package
    assert "require" not in (SDK / "go/go.mod").read_text()


@pytest.mark.e2e
@pytest.mark.full
@pytest.mark.parametrize("language", SERVICES)
def test_the_readmes_service_registers_leads_and_reads(language, site, agent, ports, tmp_path):
    fence, _, build = SERVICES[language]
    (program,) = blocks(fence, SDK / language / "README.md")
    command = build(tmp_path, program.replace(SOCKET, agent.address))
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
