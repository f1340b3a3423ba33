"""Kubernetes, unchanged, started by the commands of docs/add-ons/kubernetes-on-trex.md.

Each test has a network of its own, so the ports are those of the guide, and no program can reach
another machine.
"""

from __future__ import annotations

import base64
import json
import os
import random
import shutil
import ssl
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from itertools import islice
from pathlib import Path

import httpx
import pytest

from tests.helpers.network import make_interface, own_network
from tests.helpers.readme import README, blocks, run_block
from tests.helpers.waiting import until
from trex_paxos import connect_blocking
from trex_paxos.dashboard.local import Child, LocalCluster

SOON_S = 300.0
ADDRESS = "192.0.2.1"
DEFAULT = "/api/v1/namespaces/default"
MAPS = f"{DEFAULT}/configmaps"
ENDPOINT, KEYS, API_SERVER, CONTROLLERS, DEPLOY, SEED, IMPORT = blocks(
    "sh", README.parent / "docs" / "add-ons" / "kubernetes-on-trex.md"
)


def needs(*programs):
    lacking = ", ".join(each for each in programs if not shutil.which(each))
    return pytest.mark.skipif(bool(lacking), reason=f"not on the PATH: {lacking}")


pytestmark = [
    pytest.mark.e2e,
    pytest.mark.long,
    pytest.mark.timeout(1800),
    needs("kube-apiserver", "kube-controller-manager", "kubectl", "openssl"),
]


class ExpiredError(Exception):
    """A watch was answered with 410."""


class Site:
    """A folder with a cluster file, in which commands are typed, and a client of its API server."""

    def __init__(self, cluster):
        self.cluster, self.folder = cluster, cluster.directory
        self.web = None

    @property
    def environment(self):
        return {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HOME": str(self.folder),
            "ADDRESS": ADDRESS,
            "TREX_CONFIG": str(self.folder / "cluster.toml"),
            "TREX_DEADLINE": str(SOON_S),
            "ETCDCTL_COMMAND_TIMEOUT": "60s",
            "ETCDCTL_DIAL_TIMEOUT": "60s",
            "no_proxy": "*",
            "NO_PROXY": "*",
        }

    def typed(self, text):
        return run_block(text, self.folder, **self.environment)

    def start(self, name, text):
        """Type ``text``, whose last command goes on running."""
        *first, last = text.replace("\\\n", "").splitlines()
        script = "\n".join([f"cd {self.folder}", *first, f"exec {last}"])
        log = self.cluster.directory / "logs" / f"{name}.log"
        child = Child(name, [shutil.which("bash"), "-euc", script], log, self.environment)
        self.cluster.children[name] = child
        return child

    def stop(self, *names):
        for name in names:
            self.cluster.children.pop(name).kill()

    def until(self, look):
        """The first true result of ``look``. Fails at once if a program has ended."""

        def look_while_all_run():
            if found := look():
                return found
            for child in self.cluster.children.values():
                assert child.running, child.output[-5000:]
            return None

        return until(look_while_all_run, SOON_S, every_s=0.2)

    def trex(self):
        return connect_blocking(self.folder / "cluster.toml", deadline_s=SOON_S)

    def start_endpoint(self):
        self.start("here", ENDPOINT).wait_for_line("listener.etcd.ready", SOON_S)

    def start_api_server(self, command):
        self.close()
        self.start("api", command).wait_for_line("Serving securely", SOON_S)
        token = (self.folder / "tokens.csv").read_text().split(",")[0]
        self.web = httpx.Client(
            base_url=f"https://{ADDRESS}:6443",
            headers={"Authorization": f"Bearer {token}"},
            verify=ssl.create_default_context(cafile=self.folder / "certs" / "apiserver.crt"),
            trust_env=False,
            timeout=SOON_S,
        )
        self.until(lambda: self.web.get("/readyz").is_success and self.web.get(DEFAULT).is_success)

    def close(self):
        if self.web:
            self.web.close()

    def ask(self, method, path, body=None, **params):
        """The response. The request is repeated while the API server cannot answer it."""

        def attempt():
            response = self.web.request(method, path, json=body, params=params)
            return not response.is_server_error and response.status_code != 429 and response

        return self.until(attempt)

    def get(self, path, **params):
        return self.ask("GET", path, **params).raise_for_status().json()

    def create(self, path, name, **fields):
        """Create an object. It may exist, by an attempt whose answer was lost."""
        response = self.ask("POST", path, {"metadata": {"name": name}, **fields})
        assert response.status_code in {201, 409}, response.text

    def watch(self, path, since):
        """The events after a version. As Kubernetes' clients do, it goes on where a watch ended."""
        ends_s = time.monotonic() + SOON_S
        while time.monotonic() < ends_s:
            params = {"watch": 1, "resourceVersion": since, "timeoutSeconds": 60}
            with self.web.stream("GET", path, params=params) as response:
                for event in map(json.loads, response.iter_lines() if response.is_success else ()):
                    if event["type"] != "ERROR":
                        assert version(event["object"]) > since
                        since = version(event["object"])
                        yield event["type"], event["object"]
                    elif event["object"]["code"] == 410:
                        raise ExpiredError
            time.sleep(0.2)
        raise TimeoutError(path)

    def events(self, path, since, count):
        with closing(self.watch(path, since)) as events:
            return list(islice(events, count))


def version(thing):
    return int(thing["metadata"]["resourceVersion"])


def names(things):
    return [each["metadata"]["name"] for each in things]


@contextmanager
def own_site(voters):
    with own_network(), tempfile.TemporaryDirectory(prefix="trex-test-") as place:
        make_interface(ADDRESS)
        with LocalCluster(Path(place), voters) as cluster, closing(Site(cluster)) as site:
            cluster.start_voters()
            try:
                yield site
                assert "Traceback" not in cluster.children["here"].output
            finally:
                for name, child in cluster.children.items():  # shown if the test fails
                    print(f"--- {name}\n{child.output[-4000:]}")


def pages_show_one_revision(site):
    """Returns the token of a second page, and its version."""
    wanted = [f"page-{number:02}" for number in range(25)]
    for name in wanted:
        site.create(MAPS, name)
    page = first = site.get(MAPS, limit=10)
    assert first["metadata"]["remainingItemCount"] == 15
    site.ask("DELETE", f"{MAPS}/page-15")
    site.create(MAPS, "page-99")
    found = names(page["items"])
    while token := page["metadata"].get("continue"):
        page = site.get(MAPS, limit=10, **{"continue": token})
        assert version(page) == version(first)
        found += names(page["items"])
    assert found == wanted
    assert set(names(site.get(MAPS)["items"])) ^ set(wanted) == {"page-15", "page-99"}
    kinds, things = zip(*site.events(MAPS, version(first), 2), strict=True)
    assert (kinds, names(things)) == (("DELETED", "ADDED"), ["page-15", "page-99"])
    return first["metadata"]["continue"], version(first)


def the_largest_secret_is_stored_encrypted(site):
    path = f"{DEFAULT}/secrets"
    since = version(site.get(path))
    plain = [random.Random(seed).randbytes(2**20) for seed in (1, 2)]
    old, new = ({"key": base64.b64encode(each).decode()} for each in plain)
    site.create(path, "large", data=old)
    changed = {"metadata": {"name": "large"}, "data": new}
    site.ask("PUT", f"{path}/large", changed).raise_for_status()
    assert site.get(f"{path}/large")["data"] == new
    with site.trex() as trex:
        stored = trex.get("/registry/secrets/default/large").raw
    assert stored.startswith(b"k8s:enc:secretbox:") and plain[1][:32] not in stored
    site.ask("DELETE", f"{path}/large")
    seen = [(kind, secret["data"]) for kind, secret in site.events(path, since, 3)]
    assert seen == [("ADDED", old), ("MODIFIED", new), ("DELETED", new)]


def an_event_expires(site):
    path = f"{DEFAULT}/events"
    since = version(site.get(path))
    site.create(path, "brief", involvedObject={"namespace": "default"})
    assert [kind for kind, _ in site.events(path, since, 2)] == ["ADDED", "DELETED"]
    assert site.ask("GET", f"{path}/brief").status_code == 404


def no_write_is_lost_with_the_leader(site, cached):
    path = "/api/v1/namespaces/kube-public/secrets"
    wanted = [f"write-{number:02}" for number in range(40)]
    since = version(site.get(path))
    with site.trex() as trex, ThreadPoolExecutor(2) as threads:
        watched = threads.submit(site.events, path, since, len(wanted))
        leader = site.until(lambda: trex.status(1).leader)
        first_half = threads.map(lambda name: site.create(path, name), wanted[:20])
        next(first_half)
        site.stop(f"voter-{leader}")
        list(first_half)
        for name in wanted[20:]:
            site.create(path, name)
        assert names(site.get(path)["items"]) == wanted
        # After an election of 3 s or more the watch cache lists again, and ends its watches so.
        with suppress(*[ExpiredError] * cached):
            assert names(thing for _, thing in watched.result()) == wanted


def pods_become(site, count):
    site.until(lambda: len(site.get(f"{DEFAULT}/pods")["items"]) == count)


@pytest.mark.parametrize("cached", [True, False], ids=["watch cache", "no watch cache"])
def test_a_control_plane_runs_and_outlives_the_leader_and_the_endpoint(cached):
    with own_site(3) as site:
        site.start_endpoint()
        site.typed(KEYS)
        hurried = "--event-ttl 5s --etcd-compaction-interval 45s"
        site.start_api_server(f"{API_SERVER} {hurried} --watch-cache={cached}")
        token, old = pages_show_one_revision(site)
        the_largest_secret_is_stored_encrypted(site)
        an_event_expires(site)

        patient = "--leader-elect-lease-duration 120s --leader-elect-renew-deadline 100s"
        site.start("controllers", f"{CONTROLLERS} {patient}").wait_for_line("Switched", SOON_S)
        assert "/registry/deployments/default/web" in site.typed(DEPLOY)
        pods_become(site, 3)
        no_write_is_lost_with_the_leader(site, cached)
        site.typed("kubectl --kubeconfig admin.conf scale deployment web --replicas 5")
        pods_become(site, 5)

        site.until(
            lambda: site.ask("GET", MAPS, limit=10, **{"continue": token}).status_code == 410
        )
        if not cached:  # the cache has a history of its own
            with pytest.raises(ExpiredError):
                site.events(MAPS, old, 1)

        site.stop("here")
        site.start("here", ENDPOINT.splitlines()[-1]).wait_for_line("listener.etcd.ready", SOON_S)
        site.until(lambda: site.web.get("/readyz").is_success)
        site.typed("kubectl --kubeconfig admin.conf delete deployment web")
        pods_become(site, 0)


@needs("etcd", "etcdctl")
def test_a_cluster_moves_from_etcd():
    with own_site(1) as site:
        site.typed(SEED)
        site.stop("voter-1")
        site.folder /= "new"
        for voter in (1, 2, 3):
            site.start(f"new-{voter}", f"trex-voter run --id {voter}")
        url = "http://127.0.0.1:2479"
        site.start("etcd", f"etcd --listen-client-urls {url} --advertise-client-urls {url}")
        site.start_endpoint()
        site.typed(KEYS)
        site.start_api_server(
            f"kube-apiserver --etcd-servers {url} {API_SERVER.split('node.key')[1]}"
        )
        site.create(f"{DEFAULT}/secrets", "kept", stringData={"colour": "green"})
        site.create(f"{DEFAULT}/events", "brief", involvedObject={"namespace": "default"})
        before = site.get(f"{DEFAULT}/secrets/kept")
        site.typed(f"{IMPORT} || test $? = 1")  # the API server may write meanwhile
        site.stop("api")
        site.until(lambda: site.typed(f"{IMPORT} > /dev/null 2>&1 && echo equal || test $? = 1"))
        keys = json.loads(site.typed(f"etcdctl --endpoints {url} -w json get --prefix /registry/"))
        site.stop("etcd")
        with site.trex() as trex:
            for each in keys["kvs"]:
                key = base64.b64decode(each["key"]).decode()
                if "lease" not in each:  # the others may have expired by now
                    assert trex.get(key).raw == base64.b64decode(each["value"]), key
        get = (
            "etcdctl --endpoints https://127.0.0.1:2379 -w json get /registry/events/default/brief"
        )
        shown = "--cacert {0}/ca.pem --cert {0}/node.pem --key {0}/node.key"
        (event,) = json.loads(site.typed(f"{get} {shown.format('credentials/kube')}"))["kvs"]
        assert [each["lease"] for each in keys["kvs"] if each["key"] == event["key"]] == [
            event["lease"]
        ]

        site.start_api_server(API_SERVER)
        after = site.get(f"{DEFAULT}/secrets/kept")
        assert (after["data"], after["metadata"]["uid"]) == (
            before["data"],
            before["metadata"]["uid"],
        )
        assert version(after) > 2**32
        with pytest.raises(ExpiredError):  # so clients that ran all the time list again
            site.events(f"{DEFAULT}/secrets", version(before), 1)
        pages_show_one_revision(site)
