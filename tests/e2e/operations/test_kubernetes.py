"""The manifests for Kubernetes: their schemas, and their shape on this machine.

Each pod is a process with the very commands of the manifest. Names are found in a file of hosts,
and a pod gets another address at each start, as in a cluster.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

import kubernetes_validate
import pytest
import yaml

from tests.network import ip, own_network
from tests.readme import blocks
from trex_paxos.dashboard.local import Child

ROOT = Path(__file__).parents[3]
MANIFESTS = sorted((ROOT / "deploy" / "kubernetes").glob("*.yaml"))
BIN = ROOT / ".venv" / "bin"
DEADLINE_S = 120
PODS = ("trex-0", "trex-1", "trex-2")


def documents(path):
    return list(yaml.safe_load_all(path.read_text()))


@pytest.mark.parametrize("path", MANIFESTS, ids=lambda path: path.stem)
def test_manifests_fit_the_schemas(path):
    for each in documents(path):
        kubernetes_validate.validate(each, "1.31", strict=True)


class Cluster:
    """Pods in one network, whose names are in the file ``hosts``."""

    def __init__(self, place: Path) -> None:
        self.place = place
        self.hosts = place / "hosts"
        self.addresses: dict[str, str] = {}
        self.pods: dict[str, Child] = {}
        self._starts = 0
        found = documents(ROOT / "deploy" / "kubernetes" / "voters.yaml")
        pod = next(each for each in found if each["kind"] == "StatefulSet")["spec"]["template"]
        self.format = pod["spec"]["initContainers"][0]["command"][-1]
        self.run = pod["spec"]["containers"][0]["command"][-1]

    def move(self, pod: str) -> None:
        """Give ``pod`` a new address; nobody is at the old one."""
        if pod in self.addresses:
            ip(f"address del {self.addresses[pod]}/32 dev pods")
        self._starts += 1
        self.addresses[pod] = f"10.1.{self._starts}.1"
        ip(f"address add {self.addresses[pod]}/32 dev pods")
        lines = [f"{address} {name}.trex.trex.svc\n" for name, address in self.addresses.items()]
        self.hosts.write_text("127.0.0.1 localhost\n" + "".join(lines))

    def here(self, script: str, pod: str) -> tuple[list[str], dict[str, str]]:
        """What runs ``script`` as in ``pod``, and its environment."""
        for there, own in (
            ("/etc/trex/credentials", self.place / "secrets"),
            ("/etc/trex/format", self.place / "format"),
            ("0.0.0.0:9080", f"0.0.0.0:{self.port(pod)}"),
        ):
            script = script.replace(there, str(own))
        names = f'mount --bind "{self.hosts}" /etc/hosts\n'
        environment = {
            "HOSTNAME": pod,
            "PATH": f"{BIN}:{os.environ['PATH']}",
            "TREX_CONFIG": str(self.place / "k8s" / "cluster.toml"),
            "TREX_DATA": str(self.place / "data" / pod),
        }
        return ["unshare", "--mount", "sh", "-euc", names + script], environment

    def port(self, pod: str) -> int:
        return 9080 + int(pod[-1])

    def command(self, script: str, pod: str = "trex-0") -> subprocess.CompletedProcess[str]:
        """Run ``script`` to its end."""
        command, environment = self.here(script, pod)
        environment = {**os.environ, **environment}
        return subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=DEADLINE_S
        )

    def start(self, pod: str) -> None:
        """Start ``pod`` somewhere else: first its init container."""
        self.move(pod)
        done = self.command(self.format, pod)
        assert done.returncode == 0, done.stderr
        command, environment = self.here(self.run, pod)
        program = [shutil.which(command[0]), *command[1:]]
        self.pods[pod] = Child(pod, program, self.place / f"{pod}.log", environment)

    def until_ready(self, pod: str) -> None:
        """Wait as the readiness probe does."""
        until_s = time.monotonic() + DEADLINE_S
        while True:
            try:
                with urllib.request.urlopen(f"http://127.0.0.1:{self.port(pod)}/readyz"):
                    return
            except urllib.error.HTTPError as error:
                why = error.read().decode()
            except OSError as error:
                why = str(error)
            assert time.monotonic() < until_s, f"{pod}: {why}\n{self.pods[pod].output}"
            time.sleep(0.05)


def secret(folder: Path, where: Path) -> None:
    """Lay the files of ``folder`` as the kubelet does: links to links, readable by a group."""
    data = where / "..2026_12_22"
    data.mkdir(parents=True)
    (where / "..data").symlink_to(data.name)
    for file in folder.iterdir():
        (data / file.name).write_bytes(file.read_bytes())
        (data / file.name).chmod(0o440)
        (where / file.name).symlink_to(f"..data/{file.name}")


@pytest.fixture
def cluster(tmp_path):
    made = Cluster(tmp_path)
    install = blocks("sh", ROOT / "docs" / "kubernetes.md")[0]
    install = install.replace("/var/lib/trex/", f"{tmp_path}/data/POD/")
    with own_network():
        ip("link add pods type veth peer name nodes")
        ip("link set pods up")
        done = subprocess.run(
            ["sh", "-euc", install], cwd=tmp_path, capture_output=True, text=True,
            env={**os.environ, "PATH": f"{BIN}:{os.environ['PATH']}"},
        )  # fmt: skip
        assert done.returncode == 0, done.stderr
        file = tmp_path / "k8s" / "cluster.toml"
        text = file.read_text()
        for pod in PODS:  # each has a volume of its own
            text = text.replace("data/POD/", f"data/{pod}/", 1)
        file.write_text(text)
        for folder in (tmp_path / "k8s" / "credentials").iterdir():
            secret(folder, tmp_path / "secrets" / folder.name)
        try:
            yield made
        finally:
            for pod in made.pods.values():
                pod.kill()


@pytest.mark.e2e
@pytest.mark.slow
def test_pods_find_each_other_at_new_addresses_and_a_lost_volume_is_replaced(cluster):
    allowed = cluster.place / "format"
    cluster.move("trex-1")
    refused = cluster.command(cluster.format, "trex-1")
    assert refused.returncode == 1 and "has no journal" in refused.stderr
    allowed.mkdir()
    broken = cluster.place / "data" / "trex-2" / "voter-3" / "journal"
    broken.mkdir(parents=True)  # a first start that was interrupted
    (broken / "format.tmp").write_bytes(b"")
    for pod in PODS:
        (allowed / pod).write_text("yes")
        cluster.start(pod)
    for pod in PODS:
        cluster.until_ready(pod)
    shutil.rmtree(allowed)
    admin = f"--credentials {cluster.place}/k8s/credentials/admin --deadline 30"
    done = cluster.command(f"trex config put colour green {admin}")
    assert done.returncode == 0, done.stderr
    for pod in PODS:  # a new image
        assert cluster.pods[pod].terminate() == 0
        cluster.start(pod)
        cluster.until_ready(pod)
    for pod in PODS:  # the power fails
        cluster.pods[pod].kill()
    for pod in PODS:
        cluster.start(pod)
    for pod in PODS:
        cluster.until_ready(pod)
    cluster.pods["trex-1"].kill()
    shutil.rmtree(cluster.place / "data" / "trex-1")
    assert cluster.command(cluster.format, "trex-1").returncode == 1, "nobody said that it is new"
    allowed.mkdir()
    (allowed / "trex-1").write_text("yes")
    cluster.start("trex-1")
    done = cluster.command(f"trex voters replace 2 {admin}")
    assert done.returncode == 0, done.stderr
    cluster.until_ready("trex-1")
    done = cluster.command(f"trex config get colour {admin}")
    assert done.returncode == 0 and "green" in done.stdout, done.stderr
