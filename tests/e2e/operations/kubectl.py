"""A stand-in for ``kubectl`` that deletes and restarts the pods of ``pods.py``.

The program ``bin/kubectl`` leaves its arguments in a file. The test's own thread, which is in the
pods' network, carries out the request and replies with a shell script for the program to run.
"""

from __future__ import annotations

import os
import pty
import shlex
import shutil
import signal
import subprocess
import time
from collections.abc import Callable

from tests.e2e.operations import pods
from tests.e2e.operations.pods import BIN, DEADLINE_S, KUBECTL, LISTENER, PODS, READER, Cluster
from tests.helpers.waiting import until
from trex_paxos.dashboard.local import Child

PROGRAM = """#!/bin/sh
request=$(mktemp "$REQUESTS/XXXXXXXX") && mkfifo "$request.reply" || exit
printf '%s\\0' "$@" > "$request" && mv "$request" "$request.words"
eval "$(cat "$request.reply")"
"""


class Kubectl:
    """Runs the operator's commands. ``interfere`` sees each request first, and may return a script
    to run in its place."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.objects = cluster.place / "objects"
        self.held: dict[str, Child] = {}
        self.interfere: Callable[[list[str]], str | None] = lambda _: None
        self._requests = cluster.place / "requests"
        program = cluster.place / "bin" / "kubectl"
        program.parent.mkdir()
        program.write_text(PROGRAM)
        program.chmod(0o755)

    def run(self, block: str, typed: str | None = None) -> tuple[int, str]:
        """Run ``block`` on the operator's machine. Returns the exit status and the output. With
        ``typed``, its input is a terminal on which the operator has typed that text."""
        place = self.cluster.place
        shutil.rmtree(self._requests, ignore_errors=True)
        self._requests.mkdir()
        variables = {"PATH": f"{place}/bin:{BIN}:{os.environ['PATH']}"}
        keyboard, keys = pty.openpty()
        os.write(keyboard, (typed or "").encode())
        with (place / "terminal").open("w") as terminal:
            shell = subprocess.Popen(
                ["sh", "-ec", block],
                cwd=place,
                env={**os.environ, **variables, "REQUESTS": str(self._requests)},
                stdin=subprocess.DEVNULL if typed is None else keys,
                stdout=terminal,
                stderr=terminal,
                start_new_session=True,
            )
        try:
            until_s = time.monotonic() + 2 * DEADLINE_S
            while shell.poll() is None:
                assert time.monotonic() < until_s, (place / "terminal").read_text()
                for request in self._requests.glob("*.words"):
                    words = request.read_text().split("\0")[:-1]
                    request.unlink()
                    reply = self.interfere(words) or self.reply_to(words)
                    request.with_suffix(".reply").write_text(reply)
                time.sleep(0.01)
        finally:
            if shell.poll() is None:
                os.killpg(shell.pid, signal.SIGKILL)
            os.close(keyboard)
            os.close(keys)
        return shell.wait(), (place / "terminal").read_text()

    def reply_to(self, words: list[str]) -> str:
        """Carry out a request, and return the script that produces its output."""
        assert words[:2] == ["-n", "trex"], words
        match words[2:]:
            case ["get", "configmap", "trex-cluster", "-o", r"jsonpath={.data.cluster\.toml}"]:
                return f"cat {self.objects}/trex-cluster/cluster.toml"
            case ["get", "configmap", name, "--ignore-not-found", "-o", "jsonpath={.data.hold}"]:
                return f"[ ! -e {self.objects}/{name} ] || cat {self.objects}/{name}/hold"
            case ["patch", "secret", name, "--patch-file=/dev/stdin"]:
                return f"""jq -r '.data["keys.toml"]' | base64 -d > objects/{name}/keys.toml"""
            case ["get", "secrets", "-o", "name"]:
                found = (each.parent.name for each in self.objects.glob("*/*.pem"))
                return "printf 'secret/%s\\n' " + " ".join(sorted(set(found)))
            case ["get", "pvc", name, "--ignore-not-found", "-o", "name"]:
                return f"[ ! -e {self.cluster.place}/claims/{name} ] || echo {name}"
            case ["create", "configmap", "trex-hold", literal, "--dry-run=client", *_]:
                write = f"printf {literal.rpartition('=')[2]} > objects/trex-hold/hold"
                return f"echo 'mkdir -p objects/trex-hold; {write}'"
            case ["create", *_, "--dry-run=client", "-o", "yaml"]:
                # The "manifest" is a script that moves the object into place.
                create = f"{KUBECTL}{shlex.join(['kubectl', *words])}".replace("objects/", "draft/")
                return f'{create}; echo "rm -r objects/$name && mv draft/$name objects"'
            case ["apply" | "replace", "-f", "-"]:
                return "sh -e"
            case ["apply", "-f", path] if (self.cluster.place / path).resolve() == pods.READER_FILE:
                self.cluster.create(READER)
            case ["delete", "configmap", name, *_]:
                shutil.rmtree(self.objects / name, ignore_errors=True)
            case ["delete", "pod", "-l", "app=trex,part=voter", *_]:
                self.recreate_voters()
            case ["delete", "pod", "-l", "app=trex,part in (listener,permanent-listener,admin)"]:
                for pod in (LISTENER, pods.PERMANENT):
                    self.cluster.pods[pod].kill()
                    self.cluster.start(pod)
                self.cluster.create(pods.ADMIN)
            case ["rollout", "status", target, *_] | ["delete", target, *_]:
                assert target == f"deploy/{READER}", words
            case ["exec", *rest]:
                return self._exec(rest)
            case _:
                raise AssertionError(f"The stand-in for kubectl does not know {words}")
        return "true"

    def _exec(self, words: list[str]) -> str:
        options, command = words[: words.index("--")], words[words.index("--") + 1 :]
        redirect = "" if "-i" in options else " < /dev/null"
        if options[0].startswith("deploy/"):
            pod, name = options[0].partition("/")[2], options[-1] if "-c" in options else ""
            if pod not in self.cluster.addresses:
                return "echo 'deployment not found' >&2; exit 1"
            return shlex.join(self.cluster.inside(pod, command, name=name)) + redirect
        pod, *container = (each for each in options if each != "-i")
        if container == ["-c", "voter"] and self.cluster.pods[pod].running:
            return shlex.join(self.cluster.inside(pod, command)) + redirect
        assert container in (["-c", "format"], ["-c", "voter"]), words
        if "voter" in container or pod not in self.held:
            return "echo 'container not found' >&2; exit 1"
        return shlex.join(self.cluster.inside(pod, command, "initContainers")) + redirect

    def recreate_voters(self) -> None:
        """Delete the voters' pods, and start them again as the StatefulSet and the kubelet do."""
        self.stop_voters()
        for pod in PODS:
            self.cluster.create(pod)
            command = self.cluster.inside(pod, kind="initContainers")
            init = Child(pod, command, self.cluster.place / f"{pod}-init.log", {})
            until(lambda init=init: not init.running or "waits for" in init.output, DEADLINE_S)
            if init.running:
                self.held[pod] = init
            elif init.process.returncode == 0:
                self.cluster.restart(pod)

    def stop_voters(self) -> None:
        for pod in PODS:
            self.cluster.pods[pod].kill()
        while self.held:
            self.held.popitem()[1].kill()
