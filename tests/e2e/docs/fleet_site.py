"""The blocks of the guides to a fleet and to Vault, and a real Vault on which to type them.

Only the guides' paths, its addresses, the user and the life of a certificate are replaced. The
commands of the units are started without systemd.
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

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from tests.agent.machine import Server, request
from tests.e2e.docs.manual import BIN
from tests.e2e.harness import DEADLINE_S
from tests.helpers.readme import README, blocks, run_block
from tests.helpers.waiting import until
from tests.voters.archive.scenes import free_port
from trex_paxos.dashboard.local import Child

GUIDE = README.parent / "deploy" / "fleet.md"
VAULT_GUIDE = README.parent / "examples" / "vault" / "README.md"
*STEPS, DEPLOY, WRITES = blocks("sh", GUIDE)
_BLOCKS = blocks("sh", VAULT_GUIDE)
AUTHORITY, BIND, TRUST, SECOND_RULE, IMAGE, BOOT = _BLOCKS[:6]
RENEW, REPLACE, ADD_ROOT, USE_ROOT, REMOVE_ROOT = _BLOCKS[6:11]
STOLEN, ROTATE, DRAIN, FIND_LEASES, REVOKE_LEASES = _BLOCKS[11:]
(VAULT_UNIT,) = blocks("ini", VAULT_GUIDE)
MEMBER_FILE, DNS_FILE, SERVER_UNIT = re.findall(
    r"<<'END'\n(.*?)^END", "\n".join(STEPS), re.DOTALL | re.MULTILINE
)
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
        self._platform = rsa.generate_private_key(65537, 2048)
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

    def start(self, name, command, **more):
        words = ["/usr/bin/env", *shlex.split(self._here(command))]
        child = Child(name, words, self.home / f"{name}.log", self._environment | more)
        self._stack.callback(child.kill)
        return child

    def start_vault(self):
        options = f"-dev-root-token-id=root -dev-no-store-token -dev-listen-address={self._address}"
        vault = self.start("vault", f"vault server -dev {options}")
        vault.wait_for_line("Root Token", DEADLINE_S)
        form = serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        (self.home / "platform.pem").write_bytes(self._platform.public_key().public_bytes(*form))
        (self.home / "token").write_bytes(token_of(self._platform, "web-7"))

    def start_vault_agent(self, machine="web-7", etc=None):
        """Start Vault's agent on ``machine``, whose /etc/trex is ``etc``."""
        etc, service = etc or self.home / "etc", machine.partition("-")[0]
        (etc / "token").write_bytes(token_of(self._platform, machine))
        (settings,) = blocks("hcl", VAULT_GUIDE)
        settings = re.sub("/etc/trex|/run/platform", str(etc), settings.replace("web", service))
        (etc / "vault.hcl").write_text(self._here(settings) + "\n")
        command = command_of(VAULT_UNIT, "ExecStart").replace("/etc/trex", str(etc))
        return self.start(f"vault-{machine}", command, MACHINE=machine)

    def boot(self):
        """Start TRex's agent with the guide's file, and with the variables of its unit."""
        (self.home / "etc" / "agent.d").mkdir()
        (self.home / "etc" / "agent.d" / "web.toml").write_text(self._here(MEMBER_FILE))
        shutil.copy(self.cluster.credentials("listener") / "ca.pem", self.home)
        self.type(f"PRIVATE_IP=127.0.0.1\n{BOOT}")
        variables = re.findall(r"^Environment=(.*)", AGENT_UNIT, re.MULTILINE)
        variables += self.type(f"cat {command_of(AGENT_UNIT, 'EnvironmentFile')}").split()
        command = " ".join([*variables, command_of(AGENT_UNIT, "ExecStart")])
        agent = self.start("agent", command, HOSTNAME="web-7")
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
