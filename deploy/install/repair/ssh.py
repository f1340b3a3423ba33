"""Running a step of ``on_server`` through ssh. Every word for a remote shell is quoted here."""

from __future__ import annotations

import functools
import json
import shlex
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from repair import files
from repair.console import RepairError, short
from repair.on_server.entry import HAS_TERMINAL, OTHER_CLUSTER
from repair.on_server.reply import read_reply

CONNECTION_FAILED: Final = 255
"""The exit code for a failure of ssh itself."""
_OPTIONS: Final = ("ConnectTimeout=20", "ServerAliveInterval=15", "RequestTTY=no")
_NEEDS_PYTHON: Final = (
    "command -v python3 > /dev/null || "
    "{ apt-get update && apt-get install -y python3; } < /dev/null >&2"
)
_MODULES: Final = (
    "paths",
    "host",
    "reply",
    "aside",
    "journal",
    "delivery",
    "voter",
    "followers",
    "entry",
)
"""The modules of ``on_server``. Each imports only earlier ones."""
_LOADER: Final = """
import json, sys, types
for name, source in json.loads(sys.argv[1]):
    module = sys.modules[name] = types.ModuleType(name)
    exec(compile(source, name, "exec"), vars(module))
sys.exit(module.main(*sys.argv[2:]))
"""

Step = Callable[..., object]

taken_over: Final[set[str]] = set()
"""The other clusters whose machines the operator has agreed to use."""


def accepted() -> list[str]:
    """The ids of the clusters whose servers a step may change."""
    return [files.cluster_id(), *sorted(taken_over)]


@dataclass(frozen=True)
class Owner:
    """The cluster in a server's cluster file, with an empty ``id`` if there is none. ``units`` are
    enabled on the server, and ``applications`` are its credentials that no unit needs."""

    id: str
    units: list[str]
    applications: list[str]

    def in_words(self, host: str) -> str:
        """Say that ``host`` is not the operator's to change."""
        units = f", for which it runs {', '.join(self.units)}" if self.units else ""
        return f"{host} belongs to another cluster, {short(self.id)}{units}."


class StepFailedError(RepairError):
    """A step has exited with ``code``."""

    def __init__(self, text: str, code: int) -> None:
        super().__init__(text)
        self.code = code


class OtherClusterError(RepairError):
    """A step did not run, because the server belongs to another cluster."""

    def __init__(self, host: str, owner: Owner) -> None:
        super().__init__(f"{owner.in_words(host)} It was left alone.")
        self.owner = owner


def _ssh(
    host: str, script: str, data: bytes = b"", timeout_s: float | None = None
) -> subprocess.CompletedProcess[bytes]:
    # The output is never shown, since a terminal on the server would echo private keys into it.
    options = (word for option in _OPTIONS for word in ("-o", option))
    command = ["ssh", *options, f"root@{host}", script]
    try:
        return subprocess.run(
            command, input=data, stdout=subprocess.PIPE, timeout=timeout_s, check=False
        )
    except subprocess.TimeoutExpired:
        raise RepairError(f"{host} has not responded in {timeout_s} s.") from None


def _script(step: Step, arguments: dict[str, object]) -> str:
    directory = Path(__file__).with_name("on_server")
    sources = [
        (f"repair.on_server.{name}", (directory / f"{name}.py").read_text(encoding="utf-8"))
        for name in _MODULES
    ]
    call = (step.__name__, json.dumps(arguments), json.dumps(accepted()))
    words = ("python3", "-I", "-c", _LOADER, json.dumps(sources), *call)
    return f"{_NEEDS_PYTHON}; {shlex.join(words)}"


def exchange(
    host: str,
    step: Step,
    arguments: dict[str, object],
    data: bytes = b"",
    timeout_s: float | None = None,
) -> bytes:
    """Run a step with ``data`` as its input, and return its complete reply."""
    ran = _ssh(host, _script(step, arguments), data, timeout_s)
    reply, name = read_reply(ran.stdout), step.__name__
    if ran.returncode == OTHER_CLUSTER and reply:
        raise OtherClusterError(host, Owner(**json.loads(reply)))
    if ran.returncode == HAS_TERMINAL:
        raise RepairError(
            f"Root's login on {host} runs commands in a terminal, which would corrupt the data. "
            "Change the login so that it runs them without one."
        )
    if ran.returncode:
        text = f"The step {name} failed on {host}. The cause is shown above."
        raise StepFailedError(text, ran.returncode)
    if reply is None:
        raise RepairError(
            f"The result of the step {name} did not arrive intact from {host}. Check that root's "
            "login runs commands there, and starts no background job that prints."
        )
    return reply


def take_step(host: str, step: Step, **arguments: object) -> Any:  # noqa: ANN401
    """Run a step, and return its JSON result."""
    return json.loads(exchange(host, step, arguments))


@functools.cache
def is_reachable(host: str) -> bool:
    """True if ssh works. The answer is remembered, because trying a dead host takes long."""
    return _ssh(host, "true").returncode == 0


def require_reachable(host: str, advice: str) -> None:
    """Stop with ``advice`` unless ssh works."""
    if not is_reachable(host):
        raise RepairError(f"{host} cannot be reached by ssh. {advice}")
