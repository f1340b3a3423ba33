"""What is in ``deploy/`` for systemd, Prometheus and Grafana fits the product."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import time
from fnmatch import fnmatch
from pathlib import Path

import pytest
import yaml

from tests.helpers.product import FOLDERS
from tests.tooling import pythons
from tests.tooling.versions import PROJECT, REQUIRED
from trex_paxos.admin.authority import AUTHORITY_KEY_FILE
from trex_paxos.agent.dns.reports import METRICS as DNS
from trex_paxos.cli.commands.deploy_files import MODES
from trex_paxos.core.credentials import KEYS_FILE, PRIVATE_FILE
from trex_paxos.core.metadata.commands import STATE_BYTES_MAX
from trex_paxos.core.monitoring.metrics import CLIENT, ETCD, LISTENER, RINGS, SERVICE, VOTER
from trex_paxos.version import VERSION

DEPLOY = Path(__file__).parents[2] / "deploy"
UNITS = sorted(DEPLOY.glob("*.service"))
EXPOSED_MAX = 2.5
"""Of 10, as ``systemd-analyze security`` counts."""
_NAMES = {
    metric.name: metric for metric in (*VOTER, *SERVICE, *LISTENER, *RINGS, *ETCD, *DNS, *CLIENT)
}
_PROCESS = re.compile(r"process_(cpu_seconds_total|resident_memory_bytes|start_time_seconds)")
OF_OTHERS = {
    "up",
    "node_systemd_unit_state",
    "kube_cronjob_created",
    "kube_cronjob_status_last_successful_time",
}
"""The metrics of Prometheus itself, of node_exporter and of kube-state-metrics."""


def alerts() -> list[dict]:
    groups = yaml.safe_load((DEPLOY / "prometheus" / "alerts.yml").read_text())["groups"]
    return [rule for group in groups for rule in group["rules"]]


def expressions() -> list[str]:
    """All that is asked of Prometheus."""
    found = [rule["expr"] for rule in alerts()]
    panels = json.loads((DEPLOY / "grafana" / "trex.json").read_text())["panels"]
    return found + [target["expr"] for panel in panels for target in panel["targets"]]


@pytest.mark.parametrize("expression", expressions())
def test_each_metric_that_is_asked_for_is_there(expression):
    asked = set(re.findall(r"\b((?:trex|process|node|kube)_\w+|up)\b", expression))
    assert asked
    for name in asked - OF_OTHERS:
        base = re.sub(r"_(bucket|count|sum)$", "", name)
        known = name in _NAMES or (base in _NAMES and _NAMES[base].kind == "histogram")
        assert known or _PROCESS.fullmatch(name), name


def test_each_critical_alert_names_a_section_of_the_manual():
    for rule in alerts():
        if rule["labels"]["severity"] == "critical":
            page, section = rule["annotations"]["manual"].split("#")
            headings = re.findall(r"^#+ (.*)", (DEPLOY.parent / page).read_text(), re.MULTILINE)
            assert section in [each.lower().replace(" ", "-") for each in headings], rule["alert"]


def test_no_alert_mixes_clusters():
    for rule in alerts():
        aggregations = re.findall(
            r"\b(?:sum|count|min|max|avg)\b(?: by \((\w+)| ?\()", rule["expr"]
        )
        joins = re.findall(r"\bon \((\w+)", rule["expr"])
        assert {*aggregations, *joins} <= {"cluster"}, rule["alert"]


def test_each_window_holds_four_scrapes_at_the_default_of_one_a_minute():
    """A rate needs two samples, also when a scrape is late or fails."""
    queries = expressions()
    for page in (DEPLOY.parent / "docs").rglob("*.md"):
        queries += re.findall(r"trex_\w+(?:\{.*?\})?\[\d\w+\]", page.read_text())
    windows = [(each, *found) for each in queries for found in re.findall(r"\[(\d+)(\w)", each)]
    assert windows
    for query, number, unit in windows:
        assert int(number) * {"s": 1, "m": 60, "h": 3600, "d": 86_400}[unit] >= 4 * 60, query


@pytest.mark.skipif(not shutil.which("promtool"), reason="promtool (prometheus) is not installed")
def test_alerts_are_raised_when_they_should_be():
    for command in (("check", "rules", "alerts.yml"), ("test", "rules", "alerts_test.yml")):
        ran = subprocess.run(
            ["promtool", *command], cwd=DEPLOY / "prometheus", capture_output=True, text=True
        )
        assert ran.returncode == 0, ran.stdout + ran.stderr


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="systemd is not installed")
@pytest.mark.parametrize("unit", UNITS, ids=lambda unit: unit.stem)
def test_units_are_sound_and_protected(unit, tmp_path):
    here = tmp_path / unit.name
    here.write_text(re.sub(r"(ExecStart|ExecReload)=\S+", r"\1=/bin/true", unit.read_text()))
    ran = subprocess.run(["systemd-analyze", "verify", here], capture_output=True, text=True)
    assert (ran.returncode, ran.stderr) == (0, "")
    ran = subprocess.run(
        ["systemd-analyze", "security", "--offline=true", here], capture_output=True, text=True
    )
    exposed = re.search(r"exposure level for \S+: (\d+\.\d+)", ran.stdout)
    assert exposed and float(exposed[1]) <= EXPOSED_MAX, ran.stdout


@pytest.mark.parametrize("file", ["trex-listener@.service", "kubernetes/listeners.yaml"])
def test_listeners_limit_their_history(file):
    setting = r"^(Environment=TREX_LISTENER_HISTORY| +- --history)=2GiB$"
    assert re.search(setting, (DEPLOY / file).read_text(), re.MULTILINE)


@pytest.mark.parametrize("file", ["listeners.yaml", "voters.yaml"])
def test_the_kubelet_evicts_ordinary_pods_before_voters_and_listeners(file):
    parts = {
        each["kind"]: each
        for each in yaml.safe_load_all((DEPLOY / "kubernetes" / file).read_text())
    }
    pod = (parts.get("DaemonSet") or parts["StatefulSet"])["spec"]["template"]["spec"]
    classes = yaml.safe_load_all((DEPLOY / "priorities" / "classes.yaml").read_text())
    values = {each["metadata"]["name"]: each["value"] for each in classes}
    name = f"trex-{pod['containers'][0]['name']}"
    assert values[name] > 0
    assert f'"priorityClassName":"{name}"' in (DEPLOY.parent / "docs/kubernetes.md").read_text()
    storage = pod["containers"][0]["resources"]["requests"]["ephemeral-storage"]
    if "DaemonSet" in parts:
        assert pod["tolerations"] == [{"operator": "Exists"}]
        store_bytes_max = 1.1 * (2 << 30) + (64 << 20) + 6 * STATE_BYTES_MAX  # by docs/sql.md
        assert int(storage.removesuffix("Gi")) << 30 > store_bytes_max


@pytest.mark.parametrize(
    ("given", "is_formatted"),
    [
        (0, True),
        (-3000, True),
        (300, True),
        (-4000, False),
        (86_400, False),
        ("yes", False),
        ("", False),
    ],
)
@pytest.mark.parametrize("flag", ["", " --new-cluster"])
def test_the_permission_to_format_a_volume_lasts_an_hour(tmp_path, given, is_formatted, flag):
    *_, voters = yaml.safe_load_all((DEPLOY / "kubernetes" / "voters.yaml").read_text())
    script = voters["spec"]["template"]["spec"]["initContainers"][0]["command"][-1]
    script = (
        script.replace("/etc/trex/format", ".")
        .replace("/etc/trex", ".")
        .replace("trex-voter ", "echo ")
    )
    entry = given if isinstance(given, str) else int(time.time()) + given
    (tmp_path / "trex-1").write_text(str(entry))
    if flag:
        (tmp_path / "new-cluster").touch()
    env = os.environ | {"HOSTNAME": "trex-1", "TREX_DATA": str(tmp_path)}
    ran = subprocess.run(
        ["sh", "-euc", script], cwd=tmp_path, env=env, capture_output=True, text=True
    )
    wanted = (0, f"format --id 2{flag}\n") if is_formatted else (1, "")
    assert (ran.returncode, ran.stdout) == wanted
    assert ("Delete that ConfigMap" in ran.stderr) != is_formatted


def test_the_image_installs_an_allowed_version_of_each_dependency():
    lines = (DEPLOY / "constraints.txt").read_text().splitlines()
    pinned = dict(line.split("==") for line in lines if not line.startswith("#"))
    assert [name for name, each in REQUIRED.items() if pinned[name] not in each.specifier] == []
    assert "--constraint /wheel/constraints.txt" in (DEPLOY / "Containerfile").read_text()


def test_the_image_has_the_required_python_and_ci_says_if_it_lacks_that(monkeypatch, capsys):
    assert pythons.image_python() == "python" + PROJECT["requires-python"].removeprefix(">=")
    monkeypatch.setenv("PATH", "")
    assert pythons.main(["programs"]) == 0
    assert "SKIPPED" in capsys.readouterr().out


def test_images_have_the_version_of_the_source():
    named = {
        found
        for path in (DEPLOY / "Containerfile", *DEPLOY.rglob("*.yaml"))
        for found in re.findall(r"trex:([0-9]+\.[0-9.]*[0-9])", path.read_text())
    }
    assert named == {VERSION}


@pytest.mark.parametrize("folder", ["kubernetes", "member", "store", "backup"])
def test_manifests_need_nothing_outside_their_namespace_and_have_no_bare_pod(folder):
    controllers = {"StatefulSet", "DaemonSet", "Deployment", "CronJob"}
    others = {"Service", "PodDisruptionBudget", "PersistentVolumeClaim", "NetworkPolicy"}
    text = "---\n".join(path.read_text() for path in (DEPLOY / folder).glob("*.yaml"))
    kinds = {each["kind"] for each in yaml.safe_load_all(text)}
    assert kinds and kinds <= controllers | others
    assert "ClassName" not in text


@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("setpriv"), reason="needs root, setpriv")
def test_the_agent_for_proxies_can_signal_the_program_of_another_user():
    unit = (DEPLOY / "trex-proxy-agent.service").read_text()
    names = re.search(r"^CapabilityBoundingSet=(.*)", unit, re.MULTILINE)[1].lower().split()
    bounds = ",".join(["-all", *(name.replace("cap_", "+") for name in names)])
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, user=65534) as program:
        limited = ["setpriv", "--inh-caps=-all", f"--bounding-set={bounds}"]
        subprocess.run([*limited, "sh", "-c", f"kill {program.pid}"], check=True)


def settings_of(unit: str) -> set[str]:
    return set(re.findall(r"^\w+=.*", (DEPLOY / unit).read_text(), re.MULTILINE))


def test_the_two_agents_share_no_folder_and_no_file_but_root_s_cluster_file():
    proxy, agent = map(settings_of, ("trex-proxy-agent.service", "trex-agent.service"))
    places = re.compile(r"Environment|ExecStart=|\w+Directory=")
    assert set(filter(places.match, proxy & agent)) == {
        "Environment=TREX_CONFIG=/etc/trex/cluster.toml"
    }
    assert {"StateDirectory=trex-proxy-agent", "RuntimeDirectory=trex-proxy-agent"} <= proxy
    assert {"User=trex", "CapabilityBoundingSet=", "ReadWritePaths=/var/lib/trex"} <= agent


def test_deploy_files_writes_every_unit():
    units = {str(each.relative_to(DEPLOY)) for each in DEPLOY.rglob("*.service")}
    assert units <= set(MODES)


LEAVES_AN_ORPHAN = """
import os, subprocess, time
orphan = int(subprocess.check_output("sleep 60 >/dev/null & echo $!", shell=True))
os.kill(orphan, 9)
while os.path.exists(f"/proc/{orphan}"):
    time.sleep(0.01)
"""


@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("tini"), reason="needs root and tini")
def test_the_first_process_of_the_image_leaves_no_zombie():
    entry = re.search(r"^ENTRYPOINT (.*)", (DEPLOY / "Containerfile").read_text(), re.MULTILINE)
    container = ["unshare", "--pid", "--kill-child", "--mount-proc", *json.loads(entry[1])]
    subprocess.run([*container, sys.executable, "-c", LEAVES_AN_ORPHAN], check=True, timeout=60)


def test_the_build_gets_the_package_s_sources_and_no_private_key():
    lines = (DEPLOY.parent / ".dockerignore").read_text().splitlines()
    first, *rules = (line for line in lines if line and not line.startswith("#"))
    allowed = {rule[1:] for rule in rules if rule.startswith("!")}
    assert first == "*" and {*FOLDERS, "deploy", "pyproject.toml", "setup.py"} <= allowed
    # The last rule that fits a file decides.
    last_allowed = max(place for place, rule in enumerate(rules) if rule.startswith("!"))
    for name in (AUTHORITY_KEY_FILE, PRIVATE_FILE, KEYS_FILE, "tls-combined.pem"):
        assert any(fnmatch(f"deploy/any/{name}", rule) for rule in rules[last_allowed:]), name
