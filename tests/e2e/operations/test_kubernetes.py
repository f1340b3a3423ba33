"""The manifests for Kubernetes: their schemas, and their shape on this machine.

Each container is a process with the command, environment, user and volumes of the manifest, on a
read-only root. Names are found in a file of hosts, and a pod gets another address at each start.
"""

from __future__ import annotations

import json
import shutil

import kubernetes_validate
import pytest

from tests.e2e.operations.pods import (
    GUIDE,
    KUBECTL,
    LISTENER,
    MANIFESTS,
    PODS,
    Cluster,
    documents,
    manifest,
)
from tests.network import ip, own_network
from tests.readme import blocks


@pytest.mark.parametrize("path", MANIFESTS, ids=lambda path: path.stem)
def test_manifests_fit_the_schemas(path):
    for each in documents(path):
        kubernetes_validate.validate(each, "1.31", strict=True)


@pytest.fixture
def cluster(tmp_path):
    for program in ("openssl", "curl"):
        if not shutil.which(program):
            pytest.skip(f"{program} is not installed")
    made = Cluster(tmp_path)
    with own_network():
        ip("link add pods type veth peer name nodes")
        ip("link set pods up")
        made.follow(f"{blocks('sh', GUIDE)[0]}\n{KUBECTL}{blocks('text', GUIDE)[0]}")
        try:
            yield made
        finally:
            for pod in made.pods.values():
                pod.kill()


@pytest.mark.e2e
def test_pods_find_each_other_at_new_addresses_and_a_lost_volume_is_replaced(cluster):
    refused = cluster.initialise("trex-1")
    assert refused.returncode == 1 and "has no journal" in refused.stderr
    cluster.create("trex-2")  # a first start that was interrupted
    cluster.execute("mkdir -p voter-3/journal; touch voter-3/journal/format.tmp", "trex-2")
    cluster.install()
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
    shutil.rmtree(cluster.place / "claims" / "trex-1")
    assert cluster.initialise("trex-1").returncode == 1, "nobody said that it is new"
    cluster.allow_format("trex-1")
    cluster.start("trex-1")
    cluster.execute("trex voters replace 2 --deadline 30")
    cluster.until_ready("trex-1")
    assert "green" in cluster.execute("trex config get colour --deadline 30")


@pytest.mark.e2e
def test_the_admin_pod_and_the_listener_work_as_the_guide_says(cluster):
    cluster.install()
    cluster.start(LISTENER)
    assert "colour" in cluster.execute("trex watch --since 0 --count 1 --kind config --prefix col")
    cluster.execute("trex snapshot save backup --deadline 30; trex snapshot verify backup")
    cluster.execute("mktemp -d; mkdir -p ~/.local/state")  # where trex-dash writes
    cluster.until_ready(LISTENER)
    assert cluster.pods[LISTENER].terminate() == 0
    cluster.restart(LISTENER)
    cluster.until_ready(LISTENER)
    assert cluster.pods[LISTENER].terminate() == 0
    cluster.follow(KUBECTL + blocks("sh", GUIDE)[1])
    cluster.start(LISTENER)
    cluster.until_ready(LISTENER)
    etcd = (
        "cd k8s/credentials/admin; curl -sS --fail --retry 30 --noproxy '*' --cacert ca.pem "
        f"--resolve trex-listener.trex:2379:{cluster.addresses[LISTENER]} "
        """https://trex-listener.trex:2379/v3/kv/put -d '{"key": "YQ=="}'"""
    )
    assert "revision" in cluster.follow(f"{etcd} --cert node.pem --key node.key")
    assert "403" in cluster.follow(f"{etcd} 2>&1 || true")

    (curl,) = (each for each in blocks("text", GUIDE) if each.startswith("curl"))
    cluster.follow("cp k8s/https.crt .; cp -r k8s/credentials/admin app")
    resolve = f"--resolve trex-listener.trex:8270:{cluster.addresses[LISTENER]} --noproxy '*'"
    read = f"{curl} {resolve} --fail --retry 30 --retry-delay 1"
    assert json.loads(cluster.follow(read))["value"] == "green"
    for pod in PODS:
        cluster.pods[pod].kill()
    cluster.until_ready(LISTENER, ready=False)
    assert manifest("Service", LISTENER)["spec"]["publishNotReadyAddresses"]
    assert json.loads(cluster.follow(read))["value"] == "green"
    for pod in (*PODS, LISTENER):
        for line in (cluster.place / f"{pod}.log").read_text().splitlines():
            assert "traceback" not in json.loads(line), line
