"""The pods of the manifests for Kubernetes, run as processes of this machine."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path

import yaml

from tests.helpers.network import ip
from trex_paxos.dashboard.local import Child

ROOT = Path(__file__).parents[3]
MANIFESTS = sorted((ROOT / "deploy" / "kubernetes").glob("*.yaml"))
BIN = ROOT / ".venv" / "bin"
DEADLINE_S = 120
PODS = ("trex-0", "trex-1", "trex-2")
LISTENER, ADMIN = "trex-listener", "trex-admin"
PERMANENT = "trex-permanent-listener"
READER, READER_FILE = "trex-backup-reader", ROOT / "deploy" / "backup" / "reader.yaml"
IN_ADMIN_POD = "kubectl -n trex exec deploy/trex-admin -- "
GUIDE = ROOT / "docs" / "kubernetes.md"
KUBECTL = """kubectl() {
  [ "$3" = create ] || return 0
  if [ "$4" = secret ]; then name=$6 from=$7; else name=$5 from=$6; fi
  for word in "$@"; do
    case $word in --from-literal=TREX_*)
      pair=${word#*=}; printf %s "${pair#*=}" > "objects/$name/${pair%%=*}"
    esac
  done
  case $from in --from-file=*) from=${from#*=} ;; *) return 0 ;; esac
  mkdir -p "objects/$name"
  case $from in *=/dev/stdin) cat > "objects/$name/${from%=*}"; return ;; esac
  if [ -d "$from" ]; then cp "$from"/* "objects/$name"; else cp "$from" "objects/$name"; fi
}
"""
"""Stores each Secret and ConfigMap that is made from files, in a folder ``objects/NAME``."""


def documents(path):
    return list(yaml.safe_load_all(path.read_text()))


def manifest(kind, name):
    found = (each for path in MANIFESTS for each in documents(path))
    return next(each for each in found if (each["kind"], each["metadata"]["name"]) == (kind, name))


def spec_of(pod):
    if pod == READER:
        return documents(READER_FILE)[0]["spec"]["template"]["spec"]
    if pod in (ADMIN, PERMANENT):
        return manifest("Deployment", pod)["spec"]["template"]["spec"]
    owner = manifest("DaemonSet", pod) if pod == LISTENER else manifest("StatefulSet", "trex")
    return owner["spec"]["template"]["spec"]


def project(folder: Path, where: Path, mode: int) -> None:
    """Lay the files of ``folder`` as the kubelet does: links to links."""
    data = where / "..2026_12_22"
    data.mkdir()
    data.chmod(0o755)
    (where / "..data").symlink_to(data.name)
    for file in folder.glob("*"):
        (data / file.name).write_bytes(file.read_bytes())
        (data / file.name).chmod(mode)
        (where / file.name).symlink_to(f"..data/{file.name}")


def give_to_group(volume: Path, group: int, bits: int) -> None:
    """Do what the kubelet does for ``fsGroup`` whenever it mounts a volume."""
    for path in (volume, *volume.rglob("*")):
        if not path.is_symlink():
            os.chown(path, -1, group)
            path.chmod(path.stat().st_mode | bits | (0o2110 if path.is_dir() else 0))


class Cluster:
    """Pods in one network, whose names are in the file ``hosts``."""

    def __init__(self, place: Path) -> None:
        self.place = place
        self.hosts = place / "hosts"
        self.addresses: dict[str, str] = {}
        self.pods: dict[str, Child] = {}
        self._volumes: dict[str, dict[str, Path]] = {}
        self._starts = 0
        (place / "root").mkdir()

    def create(self, pod: str) -> None:
        """Give ``pod`` a new address, and its volumes. Only a claimed volume keeps its files."""
        if pod in self.addresses:
            ip(f"address del {self.addresses[pod]}/32 dev pods")
        self._starts += 1
        self.addresses[pod] = f"10.1.{self._starts}.1"
        ip(f"address add {self.addresses[pod]}/32 dev pods")
        self.publish()
        spec, volumes = spec_of(pod), {}
        group = spec["securityContext"]["fsGroup"]
        if pod in PODS:
            volumes["data"] = self.place / "claims" / pod
            volumes["data"].mkdir(mode=0o755, parents=True, exist_ok=True)
            give_to_group(volumes["data"], group, 0o660)
        for volume in spec["volumes"]:
            if claim := volume.get("persistentVolumeClaim"):
                made = volumes[volume["name"]] = self.place / "claims" / claim["claimName"]
                made.mkdir(mode=0o755, parents=True, exist_ok=True)
                give_to_group(made, group, 0o660)
                continue
            made = volumes[volume["name"]] = self.place / f"pod-{self._starts}" / volume["name"]
            made.mkdir(parents=True)
            made.chmod(0o777)
            if source := volume.get("secret") or volume.get("configMap"):
                folder = self.place / "objects" / (source.get("secretName") or source["name"])
                assert folder.exists() or source.get("optional"), f"nothing creates {folder.name}"
                project(folder, made, source.get("defaultMode", 0o644))
            give_to_group(made, group, 0o440 if source else 0o660)
        self._volumes[pod] = volumes

    def publish(self) -> None:
        """Write the names of the Services."""
        names = {**{pod: f"{pod}.trex.trex.svc" for pod in PODS}, LISTENER: "trex-listener.trex"}
        lines = [f"{at} {names[pod]}\n" for pod, at in self.addresses.items() if pod in names]
        self.hosts.write_text("127.0.0.1 localhost\n" + "".join(lines))
        self.hosts.chmod(0o644)

    def inside(self, pod: str, command: list[str] | None = None, kind: str = "containers", name=""):
        """What runs the container ``name`` of ``pod``, by default its first, or ``command`` in
        it."""
        spec, root = spec_of(pod), self.place / "root"
        container = next(each for each in spec[kind] if name in ("", each["name"]))
        assert container["securityContext"]["readOnlyRootFilesystem"]
        script = [f"mount -t tmpfs -o mode=755 root {root}; cd {root}; umask 022"]
        script += ["mkdir -p etc/trex tmp var/lib/trex dev proc; touch etc/hosts"]
        script += ["echo trex:x:10001:10001::/nonexistent:/bin/sh > etc/passwd"]
        script += ["cp /etc/ld.so.cache etc; mount --rbind /dev dev; mount --rbind /proc proc"]
        script += [f"mount --bind {self.hosts} etc/hosts"]
        kinds = {"emptyDir", "persistentVolumeClaim"}
        writable = {"data", *(each["name"] for each in spec["volumes"] if kinds & each.keys())}
        mounts = [
            (self._volumes[pod][each["name"]], each["mountPath"], each["name"] in writable)
            for each in container.get("volumeMounts", ())
        ]
        image = {"/usr", "/bin", "/lib", "/lib64", str(ROOT), sys.prefix, sys.base_prefix}
        mounts += [(each, each, False) for each in sorted(image) if Path(each).exists()]
        for source, target, writes in mounts:
            mode = "rw" if writes else "ro"
            script += [f"mkdir -p .{target}; mount --bind -o {mode} {source} .{target}"]
        script += [f"mount -o remount,ro {root}"]
        variables = {"HOSTNAME": pod, "HOME": "/nonexistent", "PATH": f"{BIN}:/usr/bin:/bin"}
        for each in container.get("env", ()):
            variables[each["name"]] = each.get("value", "node-1")
        for each in container.get("envFrom", ()):
            folder = self.place / "objects" / each["configMapRef"]["name"]
            variables |= {file.name: file.read_text() for file in folder.glob("TREX_*")}
        user = spec["securityContext"]["runAsUser"]
        words = ["chroot", f"--userspec={user}:{user}", ".", "/usr/bin/env", "-i", "-C"]
        words += [container.get("workingDir", "/var/lib/trex"), *map("=".join, variables.items())]
        own = f"{self.addresses[pod]}:9080"  # all pods share one network here
        command = command or container.get("command") or container["args"]
        words += [each.replace("0.0.0.0:9080", own) for each in command]
        script += [f"exec {shlex.join(words)}"]
        return [shutil.which("unshare"), "--mount", "sh", "-euc", "\n".join(script)]

    def initialise(self, pod: str) -> subprocess.CompletedProcess[str]:
        """Create ``pod``, and run its init container."""
        self.create(pod)
        return finished(self.inside(pod, kind="initContainers"))

    def allow_format(self, *keys: str) -> None:
        folder = self.place / "objects" / "trex-format"
        shutil.rmtree(folder, ignore_errors=True)
        for key in keys:
            folder.mkdir(exist_ok=True)
            (folder / key).write_text(str(int(time.time())))

    def start(self, pod: str) -> None:
        """Start ``pod`` somewhere else."""
        if pod in PODS:
            done = self.initialise(pod)
            assert done.returncode == 0, done.stderr
        else:
            self.create(pod)
        self.restart(pod)

    def restart(self, pod: str) -> None:
        """Start the container of ``pod`` with the volumes that it has."""
        self.pods[pod] = Child(pod, self.inside(pod), self.place / f"{pod}.log", {})

    def execute(self, script: str, pod: str = ADMIN) -> str:
        """The output of ``kubectl exec``."""
        done = finished(self.inside(pod, ["sh", "-euc", script]))
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def why_not_ready(self, pod: str) -> str:
        """Ask as the readiness probe does."""
        path = spec_of(pod)["containers"][0]["readinessProbe"]["httpGet"]["path"]
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://{self.addresses[pod]}:9080{path}", timeout=DEADLINE_S):
                return ""
        except urllib.error.HTTPError as error:
            with error:
                return error.read().decode()
        except OSError as error:
            return str(error)

    def until_ready(self, pod: str, ready: bool = True) -> None:
        until_s = time.monotonic() + DEADLINE_S
        while bool(why := self.why_not_ready(pod)) == ready:
            child = self.pods[pod]
            assert child.running and time.monotonic() < until_s, f"{pod}: {why}\n{child.output}"
            time.sleep(0.05)

    def install(self) -> None:
        """Start the voters for the first time, and the admin pod."""
        self.allow_format(*PODS, "new-cluster")
        for pod in (*PODS, ADMIN):
            self.start(pod)
        for pod in PODS:
            self.until_ready(pod)
        self.allow_format()
        self.execute("trex config put colour green --deadline 30")

    def allow_exec(self) -> None:
        """Give the operator's machine a ``kubectl`` that also runs commands in the admin pod and
        in the listener's. It keeps each input in the file ``sent``."""
        lines = ["#!/bin/sh", KUBECTL, '[ "$3" = exec ] || { kubectl "$@"; exit; }']
        lines += ["shift 3; input=/dev/null"]
        lines += [f'if [ "$1" = -i ]; then shift; input={self.place}/sent; cat > $input; fi']
        lines += ["target=$1; shift 2", "case $target in"]
        for target, pod in ((f"deploy/{ADMIN}", ADMIN), (f"daemonset/{LISTENER}", LISTENER)):
            *start, container = self.inside(pod, ["env", f"TREX_DEADLINE={DEADLINE_S}"])
            words = shlex.join([*start, f'{container} "$@"', "sh"])
            lines += [f'{target}) exec {words} "$@" < $input ;;']
        program = self.place / "bin" / "kubectl"
        program.parent.mkdir()
        program.write_text("\n".join([*lines, "*) exit 1 ;;", "esac"]))
        program.chmod(0o755)

    def update_secrets(self) -> None:
        """Give running pods the newest Secrets, as the kubelet does: by switching one link."""
        for pod, volumes in self._volumes.items():
            spec = spec_of(pod)
            for volume in (each for each in spec["volumes"] if "secret" in each):
                where, secret = volumes[volume["name"]], volume["secret"]
                data = where / f"..{time.monotonic_ns()}"
                data.mkdir()
                for file in (self.place / "objects" / secret["secretName"]).glob("*"):
                    Path(shutil.copy(file, data)).chmod(secret["defaultMode"])
                give_to_group(data, spec["securityContext"]["fsGroup"], 0o440)
                (where / "..new").symlink_to(data.name)
                (where / "..new").replace(where / "..data")

    def follow(self, script: str) -> str:
        """Run a part of the guide on the operator's machine."""
        environment = {**os.environ, "PATH": f"{self.place}/bin:{BIN}:{os.environ['PATH']}"}
        done = finished(["sh", "-euc", script], cwd=self.place, env=environment)
        assert done.returncode == 0, done.stderr
        return done.stdout


def finished(command, **options):
    return subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, **options)
