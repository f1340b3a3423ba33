"""The guide to machines that come and go, against a real Vault on this machine.

The test replaces only the guide's paths, its addresses, the user and the life of a certificate.
It runs the commands of the units itself.
"""

from __future__ import annotations

import base64
import getpass
import json
import os
import re
import shlex
import shutil
import tempfile
import time
from contextlib import ExitStack

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from tests.command import Ran
from tests.dashboard.agent.machine import Server, request
from tests.e2e.docs.manual import BIN
from tests.e2e.fleet.clusters import as_admin, cluster_in
from tests.e2e.harness import DEADLINE_S
from tests.readme import README, blocks, run_block
from tests.voters.archive.scenes import free_port
from tests.waiting import until
from trex_paxos import connect_blocking
from trex_paxos.dashboard.local import Child
from trex_paxos.voters.client import Unauthorized

GUIDE = README.parent / "docs" / "guides" / "fleet.md"
BIND, TRUST, IMAGE, BOOT, DEPLOY, SHARED, STOLEN, ROTATE = blocks("sh", GUIDE)
VAULT_UNIT, SERVER_UNIT = blocks("ini", GUIDE)
AGENT_UNIT = (README.parent / "deploy" / "trex-agent.service").read_text()
MEMBER = "web/web-7/app"
LIFE_S = 60
"""Vault backdates by 30 s, and the agent counts those too. So it renews after about 15 s."""


def command_of(unit, key):
    return re.search(rf"^{key}=[-+]*(.*)", unit, re.MULTILINE)[1]


def token_of(platform, name):
    """The platform's proof that a machine is ``name``."""

    def encoded(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    now_s = int(time.time())
    claims = {"sub": name, "aud": "vault", "nbf": now_s, "exp": now_s + 3600}
    text = b".".join(encoded(json.dumps(each).encode()) for each in ({"alg": "RS256"}, claims))
    return text + b"." + encoded(platform.sign(text, padding.PKCS1v15(), hashes.SHA256()))


class Site:
    """A Vault, a cluster, and the files of the machine web-7."""

    def __init__(self, cluster, stack):
        self.cluster, self._stack, self.home = cluster, stack, cluster.directory
        self.folder = self.home / "etc" / "credentials" / "listener"
        self._address = f"127.0.0.1:{free_port()}"
        self._server = Server(free_port())
        stack.callback(self._server.stop)
        self.port = free_port()
        self._environment = {
            "TREX_AGENT_RUN_DIR": stack.enter_context(tempfile.TemporaryDirectory()),
            "PATH": f"{BIN}:{os.environ['PATH']}",
            "HOME": str(self.home),
            "VAULT_ADDR": f"http://{self._address}",
        }

    def _here(self, text):
        for there, here in {
            "/etc/trex": f"{self.home}/etc",
            "/run/platform/token": f"{self.home}/token",
            "/opt/trex/bin": str(BIN),
            ":8000": f":{self._server.port}",
            ":8270": f":{self.port}",
            "/usr/bin/vault": "vault",
            "https://vault.example.com:8200": f"http://{self._address}",
            "-o trex": f"-o {getpass.getuser()}",
            "max_ttl=72h": f"max_ttl={LIFE_S}s",
            "systemctl": "echo systemctl",
        }.items():
            text = text.replace(there, here)
        return text

    def type(self, block):
        admin = {"VAULT_TOKEN": "root", "TREX_DEADLINE": str(DEADLINE_S)}
        environment = self._environment | self.cluster.environment | admin
        return run_block(self._here(block), self.home, **environment)

    def _start(self, name, command, **more):
        words = ["/usr/bin/env", *shlex.split(self._here(command))]
        child = Child(name, words, self.home / f"{name}.log", self._environment | more)
        self._stack.callback(child.kill)
        return child

    def start_vault(self):
        options = f"-dev-root-token-id=root -dev-no-store-token -dev-listen-address={self._address}"
        vault = self._start("vault", f"vault server -dev {options}")
        vault.wait_for_line("Root Token", DEADLINE_S)
        platform = rsa.generate_private_key(65537, 2048)
        form = serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        (self.home / "platform.pem").write_bytes(platform.public_key().public_bytes(*form))
        (self.home / "token").write_bytes(token_of(platform, "web-7"))

    def start_vault_agent(self):
        (settings,) = blocks("hcl", GUIDE)
        (self.home / "etc" / "vault.hcl").write_text(self._here(settings) + "\n")
        return self._start("vault-agent", command_of(VAULT_UNIT, "ExecStart"), MACHINE="web-7")

    def boot(self):
        """Start TRex's agent with the guide's file, and with the variables of its unit."""
        (file,) = blocks("toml", GUIDE)
        (self.home / "etc" / "agent.d").mkdir()
        (self.home / "etc" / "agent.d" / "web.toml").write_text(self._here(file))
        shutil.copy(self.cluster.credentials("listener") / "ca.pem", self.home)
        self.type(f"PRIVATE_IP=127.0.0.1\n{BOOT}")
        variables = re.findall(r"^Environment=(.*)", AGENT_UNIT, re.MULTILINE)
        variables += self.type(f"cat {command_of(AGENT_UNIT, 'EnvironmentFile')}").split()
        command = " ".join([*variables, command_of(AGENT_UNIT, "ExecStart")])
        agent = self._start("agent", command, HOSTNAME="web-7")
        agent.wait_for_line(r"agent\.run\.started", DEADLINE_S)
        return agent

    def wait_for_pick(self, member):
        def is_picked():
            status, body = request(self.port, "/v1/ring/pick?ring=web&key=KEY")
            return status == 200 and json.loads(body)["id"] == member

        until(is_picked, explain=lambda: self.type("trex agent status"))

    def until_s(self):
        certificate = x509.load_pem_x509_certificate((self.folder / "node.pem").read_bytes())
        return certificate.not_valid_after_utc.timestamp()

    def ask_as_machine(self, name):
        """What Vault answers if the login of web-7 asks for a certificate with ``name``."""
        return self.type(
            "VAULT_TOKEN=$(vault write -field=token auth/jwt/login role=web jwt=@token) && "
            f"vault write -field=serial_number pki/issue/web common_name={name} || :"
        )


@pytest.mark.full
@pytest.mark.skipif(not shutil.which("vault"), reason="needs vault")
def test_a_machine_boots_is_renewed_by_vault_and_is_stolen(tmp_path):
    with cluster_in(tmp_path, "multicast") as cluster, ExitStack() as stack:
        cluster.start_voters()
        site = Site(cluster, stack)
        site.start_vault()
        for block in (BIND, TRUST, IMAGE):
            site.type(block)
        for name in ("web-8.web.example.com", "a.web-7.web.example.com", "localhost"):
            assert "not allowed by this role" in site.ask_as_machine(name)

        config = tmp_path / "etc" / "cluster.toml"
        agent = site.boot()
        agent.wait_for_line(r"node\.pem", DEADLINE_S)
        vault_agent = site.start_vault_agent()
        site.wait_for_pick(MEMBER)
        first_until_s = site.until_s()
        until(lambda: "web-7" in as_admin(cluster, "listeners"))

        client = stack.enter_context(connect_blocking(config, site.folder, deadline_s=10))
        with pytest.raises(Unauthorized):
            client.put("web/web-8/colour", "green")
        lease = client.member(MEMBER).lease
        until(lambda: site.until_s() > first_until_s, explain=lambda: vault_agent.output)
        assert time.time() < first_until_s - LIFE_S / 3, "Vault's agent has renewed too late"
        until(lambda: time.time() > first_until_s + 1, 2 * LIFE_S)
        assert client.member(MEMBER).lease == lease
        site.type("trex agent unlist")
        site.wait_for_pick(None)
        until(lambda: b'"multicast"} 1' in request(site.port, "/metrics")[1])
        assert not re.search(r"certificate\.(ends|invalid)|credentials\.refused", agent.output)

        site.type(STOLEN)
        assert "permission denied" in site.ask_as_machine("web-7.web.example.com")
        with pytest.raises(Unauthorized, match="shut out"):
            client.put("web/web-7/colour", "red")
        for step in (1, 2, 3):
            assert f"step {step} of 3" in site.type(ROTATE)
        agent.wait_for_line(r"listener\.keys\.missing.*shut out", DEADLINE_S)


@pytest.mark.full
def test_a_machine_with_the_shared_folder_is_deployed_and_reloaded(tmp_path):
    with cluster_in(tmp_path, "multicast") as cluster, ExitStack() as stack:
        cluster.start_voters()
        site = Site(cluster, stack)
        site.type(TRUST.splitlines()[0])
        site.type(SHARED)
        shutil.copytree(cluster.credentials("web"), site.folder)
        agent = site.boot()
        site.wait_for_pick(MEMBER)

        site.type(command_of(SERVER_UNIT, "ExecStop"))
        site.wait_for_pick(None)
        site.type(command_of(SERVER_UNIT, "ExecStartPost"))
        assert f"{MEMBER} is up" in site.type(DEPLOY)

        site.type(command_of(AGENT_UNIT, "ExecReload"))
        agent.wait_for_line(r"agent\.reload\.started", DEADLINE_S)
        site.wait_for_pick(MEMBER)


def test_the_file_for_a_service_of_consul_has_no_fault(tmp_path, monkeypatch):
    (file,) = blocks("toml", README.parent / "docs" / "coming-from.md")
    (tmp_path / "web.toml").write_text(file)
    monkeypatch.setenv("PRIVATE_IP", "127.0.0.1")
    ran = Ran("agent", "check", str(tmp_path / "web.toml"))
    assert ran.code == 0 and "127.0.0.1:8000" in ran.out, ran.err
