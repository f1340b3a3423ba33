"""The manifest for the guide's store: its schemas, and its starts and stops on this machine.

The pods run as in ``test_kubernetes.py``, beside its voters. The test plays the parts of the
StatefulSet's controller, the kubelet and the Service.
"""

from __future__ import annotations

import json
import re
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection

import kubernetes_validate
import pytest

from tests.add_ons.node.e2e.ledger import NOT_ANSWERED, PACE_S, answer
from tests.e2e.operations import pods as pods_module
from tests.e2e.operations.pods import (
    DEADLINE_S,
    GUIDE,
    IN_ADMIN_POD,
    KUBECTL,
    PODS,
    ROOT,
    Cluster,
    documents,
    give_to_group,
    spec_of,
)
from tests.helpers.network import ip, own_network
from tests.helpers.readme import blocks
from trex_paxos.client.locks import TTL_MS
from trex_paxos.node.gateway import START_S

PAGE = ROOT / "deploy" / "store" / "README.md"
OBJECTS = documents(ROOT / "deploy" / "store" / "statefulset.yaml")
(POLICY,) = documents(ROOT / "deploy" / "store" / "networkpolicy.yaml")
HEADLESS, SERVICE, BUDGET, STATEFUL_SET = (each["spec"] for each in OBJECTS)
POD = STATEFUL_SET["template"]["spec"]
(CONTAINER,) = POD["containers"]
PORTS = {each["name"]: each["containerPort"] for each in CONTAINER["ports"]}
USERS_PORT = PORTS[SERVICE["ports"][0]["targetPort"]]
ZONES = ("a", "b", "c", "")
"""Of each pod. The last one has no label, as before Kubernetes 1.35."""


def test_the_manifest_fits_the_schemas():
    for each in (*OBJECTS, POLICY):
        kubernetes_validate.validate(each, "1.31", strict=True)


def test_only_nodes_and_labelled_clients_may_connect():
    nodes = {"matchLabels": STATEFUL_SET["template"]["metadata"]["labels"]}
    clients = {"matchLabels": {"store-client": "true"}}
    assert POLICY["spec"]["podSelector"] == nodes
    assert POLICY["spec"]["ingress"] == [
        {"from": [{"podSelector": nodes}]},
        {
            "from": [
                {"podSelector": clients},
                {"namespaceSelector": clients, "podSelector": clients},
            ],
            "ports": [{"protocol": "TCP", "port": USERS_PORT}],
        },
    ]


def test_the_manifest_has_the_settings_that_the_page_asks_for():
    labels = STATEFUL_SET["template"]["metadata"]["labels"]
    assert HEADLESS["selector"] == SERVICE["selector"] == labels
    assert BUDGET["selector"]["matchLabels"] == labels and BUDGET["maxUnavailable"] == 1
    assert STATEFUL_SET["serviceName"] == OBJECTS[0]["metadata"]["name"]
    assert STATEFUL_SET["podManagementPolicy"] == "Parallel"
    assert HEADLESS["publishNotReadyAddresses"] and "publishNotReadyAddresses" not in SERVICE
    probe = CONTAINER["livenessProbe"]
    retries_s = probe["periodSeconds"] * (probe["failureThreshold"] - 1)
    assert probe["initialDelaySeconds"] + retries_s > 2 * START_S + TTL_MS / 1000


class StoreCluster(Cluster):
    """The voters and the admin pod, and the pods of the store."""

    def __init__(self, place):
        super().__init__(place)
        self.nodes = []
        self.written = []
        """The keys that were acknowledged. Each has itself as its value."""
        self._endpoints = []
        self._request = threading.Lock()

    def spec_of(self, pod):
        """The spec of ``pod``, with the values that the kubelet fills in."""
        if pod not in self.nodes:
            return spec_of(pod)
        fields = {
            "metadata.name": pod,
            "status.podIP": self.addresses[pod],
            "metadata.labels['topology.kubernetes.io/zone']": ZONES[self.nodes.index(pod)],
        }
        values = {
            each["name"]: each.get("value") or fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
            for each in CONTAINER["env"]
        }
        command = [
            re.sub(r"\$\((\w+)\)", lambda found: values[found[1]], word)
            for word in CONTAINER["command"]
        ]
        env = [{"name": name, "value": value} for name, value in values.items()]
        return POD | {"containers": [CONTAINER | {"command": command, "env": env}]}

    def create(self, pod):
        super().create(pod)
        if pod in self.nodes:
            (name,) = (each["metadata"]["name"] for each in STATEFUL_SET["volumeClaimTemplates"])
            claim = self._volumes[pod][name] = self.place / "claims" / f"{name}-{pod}"
            claim.mkdir(mode=0o755, exist_ok=True)
            give_to_group(claim, POD["securityContext"]["fsGroup"], 0o660)

    def scale(self, replicas):
        for pod in self.nodes[replicas:]:
            self.pods[pod].terminate(DEADLINE_S)
        before = len(self.nodes)
        self.nodes = [f"store-{number}" for number in range(replicas)]
        for pod in self.nodes[before:]:
            self.start(pod)

    def carry_out(self, lines):
        """Do what these lines of the page say."""
        for line in lines:
            if line.startswith(IN_ADMIN_POD):
                self.execute(f"TREX_DEADLINE={DEADLINE_S} {line.removeprefix(IN_ADMIN_POD)}")
            elif line == "kubectl -n trex apply -f deploy/store":
                self.scale(STATEFUL_SET["replicas"])
            elif line.startswith("kubectl -n trex delete pvc "):
                shutil.rmtree(self.place / "claims" / line.split()[-1])
            else:
                self.follow(KUBECTL + line)

    def ask(self, pod, method, key, body=None):
        with closing(HTTPConnection(self.addresses[pod], USERS_PORT, DEADLINE_S)) as connection:
            connection.request(method, f"/{key}", body)
            return answer(connection)

    def probe(self, pod, kind):
        """Whether the probe passes, and the status of the node or why there was no answer."""
        get = CONTAINER[f"{kind}Probe"]["httpGet"]
        headers = {each["name"]: each["value"] for each in get["httpHeaders"]}
        connection = HTTPConnection(self.addresses[pod], PORTS[get["port"]], DEADLINE_S)
        try:
            with closing(connection):
                connection.request("GET", get["path"], headers=headers)
                with connection.getresponse() as response:
                    return response.status == 200, json.load(response)
        except NOT_ANSWERED as error:
            return False, repr(error)

    def why_not_ready(self, pod):
        if pod not in self.nodes:
            return super().why_not_ready(pod)
        passes, status = self.probe(pod, "readiness")
        return "" if passes else status

    def until_only_live(self, pod, status):
        """Wait until ``pod`` has ``status``. It must then get no users, and not be killed."""
        until_s = time.monotonic() + DEADLINE_S
        while (found := self.probe(pod, "liveness")) != (True, status):
            child = self.pods[pod]
            assert child.running and time.monotonic() < until_s, f"{found}\n{child.output}"
            time.sleep(0.05)
        assert self.probe(pod, "readiness") == (False, status)

    def until_served(self, *pods):
        """Wait until ``pods`` are ready, and add them to the Service."""
        for pod in pods:
            self.until_ready(pod)
            with self._request:
                self._endpoints.append(pod)

    def delete(self, pod):
        """Take ``pod`` out of the Service, for which its preStop hook leaves time, and stop it."""
        with self._request:
            self._endpoints.remove(pod)
        assert self.pods[pod].terminate(DEADLINE_S) == 0, self.pods[pod].output

    def write(self):
        """Write a new key through the Service."""
        with self._request:
            key = f"key-{len(self.written)}"
            self.ask(self._endpoints[len(self.written) % len(self._endpoints)], "PUT", key, key)
            self.written.append(key)

    @contextmanager
    def under_writes(self):
        """A block with a user who keeps writing. It fails if one write does."""
        stop = threading.Event()

        def use():
            while not stop.wait(PACE_S):
                self.write()

        with ThreadPoolExecutor(1) as pool:
            user = pool.submit(use)
            try:
                yield
            finally:
                stop.set()
            user.result()

    def check_keys(self, pod):
        assert [self.ask(pod, "GET", key) for key in self.written] == self.written

    def zones(self):
        rows = json.loads(self.execute(f"trex ring --ring store --json --deadline {DEADLINE_S}"))
        return {row["member"]: row["zone"] for row in rows}

    def check_refused(self, pod):
        assert self.pods[pod].wait(DEADLINE_S) == 1
        self.pods[pod].wait_for_line("which was removed from the ring", DEADLINE_S)


def lines_of(word):
    """The commands in the page's block that has ``word``."""
    (block,) = (each for each in blocks("sh", PAGE) if word in each)
    return block.replace("\\\n", "").splitlines()


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    made = StoreCluster(tmp_path)
    monkeypatch.setattr(pods_module, "spec_of", made.spec_of)
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    with own_network():
        ip("link add pods type veth peer name nodes")
        ip("link set pods up")
        made.follow(f"{blocks('sh', GUIDE)[0]}\n{KUBECTL}{blocks('text', GUIDE)[0]}")
        try:
            made.install()
            yield made
        finally:
            for pod in made.pods.values():
                pod.kill()


def stop_all_and_start_again(cluster):
    first, *others = cluster.nodes
    cluster.delete(first)
    cluster.write()
    for pod in others:
        cluster.delete(pod)
    cluster.start(first)  # with ordered pods, no other would start before it is ready
    cluster.until_only_live(first, "returning")
    for pod in others:
        cluster.start(pod)
    cluster.until_served(*cluster.nodes)
    cluster.check_keys(first)


def update_one_by_one(cluster):
    with cluster.under_writes():
        for pod in reversed(cluster.nodes):
            cluster.delete(pod)
            cluster.write()  # so that it has something to copy
            cluster.start(pod)
            cluster.until_served(pod)


def scale_down_and_up_again(cluster):
    last, replicas = cluster.nodes[-1], len(cluster.nodes)
    scale_down, delete_claim = lines_of("delete pvc")
    cluster.carry_out(lines_of("trex ring leave"))
    assert cluster.pods[last].wait(DEADLINE_S) == 0
    assert last not in cluster.zones()
    cluster.restart(last)  # as the kubelet does
    cluster.check_refused(last)
    cluster.carry_out([scale_down])
    cluster.scale(replicas)  # too early: the claim is still there
    cluster.check_refused(last)
    cluster.carry_out([scale_down, delete_claim])
    cluster.scale(replicas)
    cluster.until_ready(last)
    cluster.check_keys(last)


@pytest.mark.timeout(600)  # some thirty processes start, which takes minutes on a busy machine
def test_the_store_starts_is_updated_and_scales_as_the_page_says(cluster):
    cluster.carry_out(lines_of("trex ring create store"))
    cluster.until_served(*cluster.nodes)
    assert cluster.zones() == dict(zip(cluster.nodes, ZONES, strict=False))
    stop_all_and_start_again(cluster)
    update_one_by_one(cluster)
    cluster.scale(4)
    cluster.until_ready("store-3")
    scale_down_and_up_again(cluster)

    cluster.execute(f"trex ring hold-out store-3 --deadline {DEADLINE_S}")
    cluster.until_only_live("store-3", "down")
    for pod in PODS:
        cluster.pods[pod].kill()
    assert cluster.probe("store-0", "liveness") == (True, "current")
    assert cluster.probe("store-0", "readiness") == (True, "current")
