"""Docker Compose as deploy/compose.md runs it, and the hourly backups of ``deploy/backup``.

There is no container engine. Each container is a process with the command, environment, user and
volumes of its file, on a read-only root and in a network namespace of its own.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import kubernetes_validate
import pytest
import yaml

from tests.deploy import test_deploy
from tests.e2e.operations.pods import GUIDE, KUBECTL, finished, give_to_group, project
from tests.helpers import waiting
from tests.helpers.company import certificate
from tests.helpers.network import own_network
from tests.helpers.readme import README, blocks, run_block
from tests.linear.hosts import Hosts, why_not
from trex_paxos import connect_blocking
from trex_paxos.admin.authority import revoked_here
from trex_paxos.core.metadata.commands import STATE_BYTES_MAX
from trex_paxos.dashboard.local import Child, LocalCluster
from trex_paxos.version import VERSION

ROOT = README.parent
PAGE = ROOT / "deploy" / "compose.md"
COMPOSE, BACKUP = ROOT / "deploy" / "compose.yaml", ROOT / "deploy" / "backup"
SERVICES = yaml.safe_load(COMPOSE.read_text())["services"]
CLAIM, CRONJOB = yaml.safe_load_all((BACKUP / "cronjob.yaml").read_text())
POD = CRONJOB["spec"]["jobTemplate"]["spec"]["template"]["spec"]
NODES = [name for name, service in SERVICES.items() if "profiles" not in service]
BIN = Path(sys.executable).parent
PATH = f"{BIN}:{os.environ['PATH']}"
USER = 1234
DEADLINE_S = 120
OLD = [f"trex-2020{number:04}T000000Z.backup" for number in range(168)]
COMPANY_PORT = """
trex user add billing --users users.json --role reader --password-stdin < password.txt
exec trex-listener run --name web --dir web --http 127.0.0.1:8270 \\
  --http-certificate server.pem --client-ca company.crt --users users.json
"""


def block(language: str, word: str, page: Path = PAGE) -> str:
    (found,) = (each for each in blocks(language, page) if word in each)
    return found


def until(ask: Callable[[], subprocess.CompletedProcess[str]]) -> str:
    """The output of the first run that succeeds."""
    runs = []

    def succeeds() -> bool:
        runs.append(ask())
        return runs[-1].returncode == 0

    waiting.until(succeeds, DEADLINE_S, every_s=0.2, explain=lambda: runs[-1])
    return runs[-1].stdout


def needs(program: str) -> None:
    if not shutil.which(program):
        pytest.skip(f"{program} is not installed")


def test_the_images_have_the_version_of_the_source():
    containers = [*SERVICES.values(), *POD["containers"]]
    assert {each["image"] for each in containers} == {f"trex:{VERSION}"}


def test_docker_compose_accepts_the_file_and_asks_for_the_user(tmp_path):
    needs("docker-compose")
    shutil.copy(COMPOSE, tmp_path)
    command = ["docker-compose", "--profile", "tools", "config", "--format", "json"]
    refused = finished(command, cwd=tmp_path)
    assert refused.returncode and "set it in .env" in refused.stderr
    (tmp_path / ".env").write_text("TREX_USER=1:2\n")
    done = finished(command, cwd=tmp_path)
    assert (done.returncode, done.stderr) == (0, "")
    read = json.loads(done.stdout)
    assert read["networks"]["default"]["name"] == "trex_default"
    for name in NODES:
        service = read["services"][name]
        assert (service["user"], service["command"]) == ("1:2", SERVICES[name]["command"].split())


def test_the_cronjob_fits_the_schemas():
    for each in (CLAIM, CRONJOB):
        kubernetes_validate.validate(each, "1.31", strict=True)


def test_the_timer_and_its_unit_are_sound_and_protected(tmp_path):
    needs("systemd-analyze")
    test_deploy.test_units_are_sound_and_protected(BACKUP / "trex-backup.service", tmp_path)
    timers = [shutil.copy(timer, tmp_path) for timer in BACKUP.glob("*.timer")]
    done = finished(["systemd-analyze", "verify", *timers])
    assert (done.returncode, done.stderr) == (0, "")


def test_a_failed_backup_starts_a_shipped_timer_that_runs_the_backup_again(tmp_path):
    assert finished([BIN / "trex", "deploy-files", tmp_path]).returncode == 0
    unit = (tmp_path / "trex-backup.service").read_text()
    (timer,) = re.findall(r"^OnFailure=(.*)", unit, re.MULTILINE)
    settings = {"Unit=trex-backup.service", "OnActiveSec=2min", "RemainAfterElapse=no"}
    assert settings <= set((tmp_path / timer).read_text().splitlines())


@pytest.mark.parametrize("words", ["", ".", ". 0", ". 00", ". -1", ". week", ". ''", ". 1 2"])
def test_the_script_refuses_a_bad_count(words, tmp_path):
    done = finished([BACKUP / "trex-backup", *shlex.split(words)], cwd=tmp_path)
    assert done.returncode == 2 and "at least 1" in done.stderr


@pytest.mark.parametrize("verified", [True, False])
def test_only_a_verified_backup_replaces_others_even_if_the_clock_was_set_back(verified, tmp_path):
    trex, folder = tmp_path / "trex", tmp_path / "all backups"
    trex.write_text(
        f'#!/bin/sh\n[ "$2" = save ] || exit {0 if verified else 3}\necho "$NEW" > "$3"\n'
    )
    trex.chmod(0o755)
    folder.mkdir()
    kept = ["trex-99990101T000000Z.backup", "trex-mine.backup"]
    for name in kept:
        (folder / name).write_text("old\n")
    environment = {"PATH": f"{tmp_path}:{PATH}", "NEW": "new, with a slot"}
    done = finished([BACKUP / "trex-backup", folder, "1"], env=environment)
    assert done.returncode == (0 if verified else 3)
    left = [path.read_text() for path in sorted(folder.glob("trex-*"))]
    assert left == ["new, with a slot\n" if verified else "old\n", "old\n"]


FULL = """#!/bin/sh
[ "$2" = save ] || exit 0
if [ "$(ls -A "${3%/*}" | wc -l)" -ge "$FILES" ]; then
  echo "trex: $WHO: No space left on device" >&2
  exit 3
fi
echo new > "$3"
"""
"""A ``trex`` whose volume holds so many files."""


@pytest.mark.parametrize(
    ("files", "is_ours", "code", "left"),
    [
        (6, True, 0, "1 2 3 4 5 new"),
        (5, True, 0, "2 3 4 5 new"),
        (3, True, 0, "4 5 new"),
        (1, True, 3, "5"),
        (1, False, 3, "1 2 3 4 5"),
    ],
)
def test_on_a_full_volume_the_oldest_backups_make_space(files, is_ours, code, left, tmp_path):
    trex, folder = tmp_path / "trex", tmp_path / "all backups"
    trex.write_text(FULL)
    trex.chmod(0o755)
    folder.mkdir()
    for day in "12345":
        (folder / f"trex-2001010{day}T000000Z.backup").write_text(day)
    (folder / ".unchecked.0a1b2c3d.writing").write_text("of a run that was killed")
    who = f"{folder}/unchecked cannot be written" if is_ours else "voter 1 wrote no snapshot"
    environment = {"PATH": f"{tmp_path}:{PATH}", "FILES": str(files), "WHO": who}
    done = finished([BACKUP / "trex-backup", folder, "168"], env=environment)
    assert done.returncode == code
    assert [path.read_text().strip() for path in sorted(folder.iterdir())] == left.split()


def test_the_volume_holds_a_week_of_the_largest_state():
    container = CRONJOB["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"][0]
    gibibytes = int(CLAIM["spec"]["resources"]["requests"]["storage"].removesuffix("Gi"))
    assert gibibytes << 30 > (int(container["command"][-1]) + 1) * STATE_BYTES_MAX


@pytest.mark.parametrize(("status", "code"), [(200, 0), (503, 1)])
def test_the_health_check_follows_readiness_and_ignores_a_proxy(status, code):
    class Ready(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(
                status if self.path == "/readyz" else 502
            )  # a proxy gets a whole URL
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Ready) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        port = str(server.server_port)
        _, *check = (
            each.replace("9080", port) for each in SERVICES["voter-1"]["healthcheck"]["test"]
        )
        done = finished(check, env={"PATH": PATH, "http_proxy": f"http://127.0.0.1:{port}"})
    assert (done.returncode, done.stderr) == (code, "")
    assert finished(check).returncode == 1, "nothing listens"


class Project:
    """The folder of the compose file, and its containers."""

    def __init__(self, place: Path, hosts: Hosts) -> None:
        self.place, self.hosts = place, hosts
        self.nodes: dict[str, Child] = {}
        (place / "root").mkdir()
        lines = [f"{address} {name}\n" for name, address in hosts.address.items()]
        (place / "hosts").write_text("127.0.0.1 localhost\n" + "".join(lines))
        (place / "hosts").chmod(0o644)

    def container(self, command, user, variables, mounts) -> list[str]:
        """What runs ``command``. A mount is a source, a target, and "ro" or "rw"."""
        root = self.place / "root"
        script = [f"mount -t tmpfs -o mode=755 root {root}; cd {root}; umask 022"]
        script += ["mkdir -p etc tmp dev proc; mount -t tmpfs tmp tmp"]
        script += ["cp /etc/ld.so.cache etc; mount --rbind /dev dev; mount --rbind /proc proc"]
        image = {"/usr", "/bin", "/lib", "/lib64", str(ROOT), sys.prefix, sys.base_prefix}
        shared = [(each, each, "ro") for each in sorted(image) if Path(each).exists()]
        for source, target, mode in [*shared, (self.place / "hosts", "/etc/hosts", "ro"), *mounts]:
            make = "mkdir -p" if Path(source).is_dir() else "touch"
            script += [f"mkdir -p .{Path(target).parent}; {make} .{target}"]
            script += [f"mount --bind -o {mode} {source} .{target}"]
        variables = {"PATH": f"{BIN}:/usr/bin:/bin", "HOME": "/", **variables}
        words = ["chroot", f"--userspec={user}:{user}", ".", "/usr/bin/env", "-i"]
        words += [*map("=".join, variables.items()), *command]
        script += [f"mount -o remount,ro {root}; exec {shlex.join(words)}"]
        return [shutil.which("unshare"), "--mount", "sh", "-euc", "\n".join(script)]

    def service(self, name: str, command: list[str]) -> list[str]:
        volumes = [f"{each}:rw".split(":")[:3] for each in SERVICES[name]["volumes"]]
        mounts = [(self.place / source, target, mode) for source, target, mode in volumes]
        variables = {"TREX_DEADLINE": "60", **SERVICES[name]["environment"]}
        return self.container(command, USER, variables, mounts)

    def on(self, host: str, command: list[str]) -> subprocess.CompletedProcess[str]:
        with self.hosts.inside(host):
            return finished(command, cwd=self.place)

    def up(self) -> None:
        """``docker compose up --detach --wait``."""
        for name in NODES:
            command = self.service(name, SERVICES[name]["command"].split())
            with self.hosts.inside(name):
                self.nodes[name] = Child(name, command, self.place / f"{name}.log", {})
        for name in NODES:
            until(lambda name=name: self.check_health(name))

    def check_health(self, name: str) -> subprocess.CompletedProcess[str]:
        assert self.nodes[name].running, self.nodes[name].output
        return self.on(name, self.service(name, SERVICES[name]["healthcheck"]["test"][1:]))

    def admin(self, command: str) -> subprocess.CompletedProcess[str]:
        return self.on("admin", self.service("admin", command.split()))

    def follow(self, script: str) -> subprocess.CompletedProcess[str]:
        """Run a part of the page in the folder of the compose file."""
        functions = []
        for name in SERVICES.keys() - NODES:
            *start, container = self.service(name, [])
            words = shlex.join([*start, f'{container} "$@"', "sh"])
            functions += [f'run_{name}() {{ {words} "$@"; }}']
        script = re.sub("docker compose run --rm (-T )?", "run_", script)
        return self.on(
            "admin", ["sh", "-euc", "\n".join([f"PATH={shlex.quote(PATH)}", *functions, script])]
        )

    def unit(self, backups: Path):
        """The command, user, variables and mounts of trex-backup.service."""
        text, programs = (BACKUP / "trex-backup.service").read_text(), self.place / "bin"
        programs.mkdir()
        programs.chmod(0o755)
        (programs / "trex").symlink_to(BIN / "trex")
        shutil.copy(BACKUP / "trex-backup", programs)
        os.chown(backups, USER, USER)
        state = re.findall(r"^StateDirectory=(.*)", text, re.MULTILINE)[0]
        mounts = [(programs, "/opt/trex/bin", "ro"), (self.place / "cluster", "/etc/trex", "ro")]
        return (
            re.findall(r"^ExecStart=(.*)", text, re.MULTILINE)[0].split(),
            USER,
            dict(re.findall(r"^Environment=(\w+)=(.*)", text, re.MULTILINE)),
            [*mounts, (backups, f"/var/lib/{state}", "rw")],
        )

    def job(self, backups: Path):
        """The same of the CronJob."""
        (self.place / "deploy").symlink_to(ROOT / "deploy")
        earlier = "kubectl -n trex create configmap trex-cluster --from-file=k8s/cluster.toml"
        secret, script, _ = block("text", "cronjob.yaml", GUIDE).splitlines()
        # A Secret and a ConfigMap may have the same name.
        apart = "mv objects secret"
        run_block(f"{KUBECTL}\n{secret}\n{apart}\n{script}\n{earlier}", self.place)
        (container,), group, volumes = POD["containers"], POD["securityContext"]["fsGroup"], {}
        for volume in POD["volumes"]:
            if claim := volume.get("persistentVolumeClaim"):
                assert claim["claimName"] == CLAIM["metadata"]["name"]
                give_to_group(backups, group, 0o660)
                volumes[volume["name"]] = backups, "rw"
                continue
            made = self.place / f"volume-{volume['name']}"
            made.mkdir()
            if source := volume.get("secret"):
                project(self.place / "secret" / source["secretName"], made, source["defaultMode"])
            else:
                project(self.place / "objects" / volume["configMap"]["name"], made, 0o644)
            give_to_group(made, group, 0o440)
            volumes[volume["name"]] = made, "ro"
        mounts = [(volumes[each["name"]], each["mountPath"]) for each in container["volumeMounts"]]
        return (
            container["command"],
            POD["securityContext"]["runAsUser"],
            {each["name"]: each["value"] for each in container["env"]},
            [(source, target, mode) for (source, mode), target in mounts],
        )


@pytest.fixture
def compose(tmp_path):
    needs("curl")
    if reason := why_not():
        pytest.skip(reason)
    (issue,) = re.findall(r"`(trex cert issue [^`]* backup)`", GUIDE.read_text())
    app = "trex cert issue --config cluster/cluster.toml --role writer app"
    owner = f"chown -R {USER}:{USER} cluster"
    script = "\n".join([block("sh", "trex init"), "ln -s cluster k8s", issue, app, owner])
    run_block(script, tmp_path, PATH=PATH)
    with Hosts(SERVICES) as hosts:
        made = Project(tmp_path, hosts)
        try:
            made.up()
            yield made
        finally:
            for node in made.nodes.values():
                node.kill()


@pytest.mark.e2e
def test_the_containers_serve_and_are_backed_up_while_a_majority_is_reached(compose):
    _, put, *curl = block("text", "docker compose up").splitlines()
    put = put.removeprefix("docker compose run --rm admin ")
    done = compose.admin(f"{put} --deadline 60")
    assert done.returncode == 0, done.stderr
    read = ["sh", "-euc", "\n".join(curl) + " --fail --noproxy '*'"]
    assert json.loads(until(lambda: compose.on("listener", read)))["value"] == "green"

    runs = {}
    for way in (compose.unit, compose.job):
        folder = compose.place / way.__name__
        folder.mkdir()
        for name in OLD:
            (folder / name).touch()
        runs[folder] = way(folder)

    compose.hosts.split(["voter-1", "voter-2"])  # site A is lost
    assert compose.admin("trex config put colour red --deadline 1").returncode == 4
    assert json.loads(compose.on("listener", read).stdout)["value"] == "green"
    for folder, (command, user, variables, mounts) in runs.items():
        impatient = variables | {"TREX_DEADLINE": "1"}
        done = compose.on("admin", compose.container(command, user, impatient, mounts))
        assert done.returncode == 4, done.stderr
        assert sorted(path.name for path in folder.iterdir()) == OLD

    compose.hosts.split(["voter-3"])  # A is back, and site B is lost
    assert compose.admin("trex config put size 1 --deadline 60").returncode == 0
    for folder, run in runs.items():
        done = compose.on("admin", compose.container(*run))
        assert done.returncode == 0, done.stderr
        *older, new = sorted(folder.iterdir())
        assert [path.name for path in older] == OLD[1:]
        assert b"green" in new.read_bytes()


@pytest.mark.e2e
@pytest.mark.timeout(600)
def test_the_containers_are_operated_as_the_page_says(compose):
    def follow(script: str) -> str:
        done = compose.follow(script)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def all_have_the_keys() -> bool:
        return "All known voters and listeners have these keys" in follow(show)

    folders = compose.place / "cluster" / "credentials"
    follow("docker compose run --rm admin trex config put colour green")
    until(lambda: compose.follow(block("text", "trex sql") + " | grep colour"))
    follow(block("text", "snapshot save"))
    (backup,) = compose.place.glob("*.backup")
    assert b"green" in backup.read_bytes() and backup.stat().st_mode & 0o077 == 0

    follow("cp -a cluster/credentials/app stolen")
    renew = block("text", "cert renew")
    follow(renew)
    stolen = "docker compose run --rm authority trex config get colour --credentials"
    stolen += " /etc/trex/credentials/.old/stolen"
    follow("mkdir -m 755 cluster/credentials/.old; mv stolen cluster/credentials/.old")
    assert "green" in follow(stolen)
    follow(block("text", "cert revoke"))
    until(lambda: compose.follow(f"{stolen} 2>&1 | grep revoked"))
    assert len(revoked_here(compose.place / "cluster" / "authority")) == 2
    revoked = (folders / "app" / "node.pem").read_bytes()
    follow(renew)
    assert (folders / "app" / "node.pem").read_bytes() == revoked

    rotate, show = block("text", "keys rotate").splitlines()
    for step in "123":
        assert f"step {step} of 3" in follow(rotate)
        waiting.until(all_have_the_keys, DEADLINE_S)
    follow("docker compose run --rm admin trex config put size 1")
    until(lambda: compose.follow(block("text", "trex sql") + " | grep size"))


@pytest.mark.e2e
def test_the_company_s_certificates_are_accepted_and_a_deleted_secret_stays(tmp_path):
    needs("curl")
    certificate(tmp_path, "company")
    certificate(tmp_path, "server", "company", "subjectAltName=IP:127.0.0.1")
    for name in ("billing", "other"):
        certificate(tmp_path, name, "company")
    (tmp_path / "password.txt").write_text("a long password\n")
    secret = "correct horse battery staple"

    def get(name):
        words = f"curl -sS --fail --noproxy * --cacert company.crt --cert {name}.pem"
        return finished([*words.split(), "https://127.0.0.1:8270/v1/config/last"], cwd=tmp_path)

    with own_network(), LocalCluster(tmp_path, 1) as cluster:
        cluster.start_voters()
        variables = {**cluster.environment, "PATH": PATH}
        command = [shutil.which("sh"), "-euc", f"cd {tmp_path}\n{COMPANY_PORT}"]
        cluster.children["web"] = Child("web", command, tmp_path / "web.log", variables)
        with connect_blocking(cluster.config_path, deadline_s=DEADLINE_S) as client:
            client.put("password", secret)
            client.delete("password")
            client.put("last", "seen")
        assert json.loads(until(lambda: get("billing")))["value"] == "seen"
        assert re.search("40[13]", get("other").stderr)
        query = [BIN / "trex", "sql", "--dir", "web", "--json", "SELECT * FROM history"]
        ends_s = time.monotonic() + DEADLINE_S
        while secret not in (done := finished(query, cwd=tmp_path)).stdout:
            assert time.monotonic() < ends_s, done.stdout + done.stderr
        journals = (tmp_path / "voter-1").rglob("*.journal")
        assert any(secret.encode() in path.read_bytes() for path in journals)


@pytest.mark.e2e
@pytest.mark.long
def test_the_benchmark_of_sites_delays_commits_and_cuts_the_leader_off():
    if reason := why_not() or ("" if Path("/dev/net/tun").exists() else "there is no tun device"):
        pytest.skip(reason)
    words = "-m benchmarks.voters.sites --near 10 --far 100 --puts 2 --minutes 0 --failovers 1"
    done = finished([sys.executable, *words.split()], cwd=ROOT)
    assert "Traceback" not in done.stderr, done.stderr
    *commits, calm, failover = map(json.loads, done.stdout.splitlines())
    assert done.returncode == calm["election"]
    # A busy machine makes these longer, or moves the leader, so only the least time is checked.
    assert [line["median_ms"] >= 10 for line in commits] == [True] * 6
    assert commits[2]["median_ms"] >= 100
    assert failover["min_ms"] >= 100, "without site 1, a commit needs site 3"
