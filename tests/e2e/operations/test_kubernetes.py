"""The manifests for Kubernetes: their schemas, and their shape on this machine.

Each container is a process with the command, environment, user and volumes of the manifest, on a
read-only root. Names are found in a file of hosts, and a pod gets another address at each start.
"""

from __future__ import annotations

import json
import re
import shutil

import kubernetes_validate
import pytest

from tests.e2e.operations import pods
from tests.e2e.operations.pods import (
    ADMIN,
    DEADLINE_S,
    GUIDE,
    IN_ADMIN_POD,
    KUBECTL,
    LISTENER,
    MANIFESTS,
    PODS,
    ROOT,
    Cluster,
    documents,
    finished,
    manifest,
    spec_of,
)
from tests.helpers.network import ip, own_network
from tests.helpers.readme import blocks
from tests.helpers.waiting import until
from trex_paxos.admin.authority import revoked_here
from trex_paxos.client.marked import LINGER_S

MEMBER = ROOT / "deploy" / "member" / "deployment.yaml"
PRIORITIES = ROOT / "deploy" / "priorities" / "classes.yaml"
NODE = shutil.which("node")  # a pod's PATH could have an older one


@pytest.mark.parametrize("path", [*MANIFESTS, MEMBER, PRIORITIES], ids=lambda path: path.stem)
def test_manifests_fit_the_schemas(path):
    for each in documents(path):
        kubernetes_validate.validate(each, "1.31", strict=True)


@pytest.fixture
def cluster(tmp_path):
    if not shutil.which("curl"):
        pytest.skip("curl is not installed")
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

    if NODE:
        program = (
            f'import {{ Listener }} from "{ROOT}/sdk/javascript/trex.mjs";'
            'const near = new Listener("https://trex-listener.trex:8270", process.argv[1]);'
            'console.log(await near.ask("GET", "/v1/config/colour?read=linearizable"));'
        )
        node = f"{NODE} --input-type=module -e '{program}' $TREX_CREDENTIALS"
        assert "green" in cluster.execute(node)

    (curl,) = (each for each in blocks("text", GUIDE) if each.startswith("curl"))
    cluster.follow("cp -r k8s/credentials/admin app")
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


def recipe(word):
    (block,) = (each for each in blocks("text", GUIDE) if word in each)
    return block


@pytest.mark.e2e
@pytest.mark.timeout(600)
def test_the_pods_are_operated_as_the_guide_says(cluster):
    cluster.install()
    cluster.start(LISTENER)
    cluster.until_ready(LISTENER)
    cluster.allow_exec()
    (cluster.place / "deploy").symlink_to(ROOT / "deploy")
    until(lambda: "colour" in cluster.follow(recipe("trex sql")), DEADLINE_S)
    cluster.follow(recipe("snapshot save"))
    (backup,) = cluster.place.glob("*.backup")
    assert b"green" in backup.read_bytes() and backup.stat().st_mode & 0o077 == 0

    authority, revoke = cluster.place / "k8s" / "authority", recipe("cert revoke")
    renew = re.search("`(trex cert renew [^`]*)`", GUIDE.read_text())[1]
    for name in ("app", "other"):
        cluster.follow(f"trex cert issue --config k8s/cluster.toml --role writer {name}")
    cluster.follow(f"cp -a k8s/credentials/app stolen; {renew}")
    get = "trex config get colour --config k8s/cluster.toml --credentials stolen --deadline 60"
    thief = f"unshare --mount sh -c 'mount --bind hosts /etc/hosts; {get}' 2>&1 || true"
    assert "green" in cluster.follow(thief)
    assert "No revocation was recorded" in cluster.follow(f"! {revoke}-typo 2>&1")
    cluster.follow(revoke)
    until(lambda: "revoked" in cluster.follow(thief), DEADLINE_S)
    assert len(revoked_here(authority)) == 2
    cluster.follow(revoke.removesuffix("app") + "other")
    assert len(revoked_here(authority)) == 4
    assert (authority / "ca.key").read_bytes() not in (cluster.place / "sent").read_bytes()
    assert cluster.execute("find /tmp -maxdepth 3 -name keys.toml") == ""
    renewed = cluster.follow(f"{renew} --json")
    assert {each["name"] for each in json.loads(renewed)} & {"admin", "app", "other"} == {"admin"}

    *rotate, show = recipe("keys rotate").splitlines()
    for step in "123":
        assert f"step {step} of 3" in cluster.follow("\n".join(["exec 2>&1", *rotate]))
        if step == "1":
            assert "lacks" in cluster.follow(f"{show} 2>&1")
        cluster.update_secrets()
        until(lambda: "All known voters" in cluster.follow(f"{show} 2>&1"), DEADLINE_S)
    cluster.execute(f"trex config put size 1 --deadline {DEADLINE_S}")
    until(lambda: "size" in cluster.follow(recipe("trex sql")), DEADLINE_S)


def test_the_script_runs_no_command_that_would_sign_with_its_own_key(tmp_path):
    done = finished([ROOT / "deploy/kubernetes/trex-with-authority", tmp_path, "cert", "renew"])
    assert done.returncode == 2 and "run them on this machine" in done.stderr


def test_git_ignores_each_private_key_that_the_guide_makes(tmp_path):
    if not shutil.which("git"):
        pytest.skip("git is not installed")
    install = f"{blocks('sh', GUIDE)[0]}\n{KUBECTL}{blocks('text', GUIDE)[0]}"
    script = f"git init --quiet\n{install}\nrm -r objects; git add ."
    added = Cluster(tmp_path).follow(f"{{\n{script}\n}} >&2; git diff --cached")
    assert "k8s/cluster.toml" in added and "PRIVATE KEY" not in added


def filled_in(container, address):
    """``container`` of the pod web-a, with the values that the kubelet fills in."""
    fields, values = {"metadata.name": "web-a", "status.podIP": address}, {}

    def expand(text):
        return re.sub(r"\$\((\w+)\)", lambda found: values[found[1]], text)

    for each in container["env"]:
        text = each.get("value") or fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
        values[each["name"]] = expand(text)
    env = [{"name": name, "value": value} for name, value in values.items()]
    return container | {"args": list(map(expand, container["args"])), "env": env}


@pytest.mark.e2e
@pytest.mark.timeout(600)
def test_a_pod_is_ready_when_its_member_is_up_and_is_unlisted_while_it_serves(cluster, monkeypatch):
    pod = documents(MEMBER)[-1]["spec"]["template"]["spec"]
    containers = {each["name"]: each for each in pod["containers"]}
    hook_s = containers["server"]["lifecycle"]["preStop"]["sleep"]["seconds"]
    assert LINGER_S < hook_s < pod["terminationGracePeriodSeconds"]

    def spec_of_container(name):
        if name not in containers:
            return spec_of(name)
        return pod | {"containers": [filled_in(containers[name], cluster.addresses["server"])]}

    def probe():
        command = containers["holder"]["startupProbe"]["exec"]["command"]
        return finished(cluster.inside("holder", command))

    monkeypatch.setattr(pods, "spec_of", spec_of_container)
    cluster.install()
    (block,) = (each for each in blocks("sh", GUIDE) if "deploy/member" in each)
    cluster.follow(KUBECTL + block)
    cluster.execute(re.search(f"{IN_ADMIN_POD}(.*)", block)[1] + f" --deadline {DEADLINE_S}")
    cluster.create("server")
    for voter in PODS:  # the power fails, and the holder is back first
        cluster.pods[voter].kill()
    cluster.start("holder")
    # This command starts later than the holder, and fails at twice the default deadline.
    get = ["trex", "config", "get", "colour", "--deadline", "10"]
    assert finished(cluster.inside(ADMIN, get)).returncode == 4
    for voter in PODS:
        cluster.restart(voter)
    cluster.pods["holder"].wait_for_line("the check fails", DEADLINE_S)
    until(lambda: "is not up" in probe().stderr)
    cluster.restart("server")
    until(lambda: probe().returncode == 0)
    assert cluster.pods["holder"].terminate(DEADLINE_S) == 0
    until(lambda: "is not up" in probe().stderr)
    cluster.follow(f"curl -sS --fail --noproxy '*' http://{cluster.addresses['server']}:8000/")
