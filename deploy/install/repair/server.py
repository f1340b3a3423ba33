"""Working on a server through ssh. Every word that reaches a remote shell is quoted here."""

from __future__ import annotations

import functools
import json
import shlex
import subprocess
import tempfile
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any, Final, Literal

from repair import files, on_server
from repair.cluster_file import ClusterFile, Voter
from repair.console import RepairError, say, to_do

_FUNCTIONS: Final = Path(__file__).parents[1] / "functions.sh"
_SSH: Final = ("ssh", "-o", "ConnectTimeout=20", "-o", "ServerAliveInterval=15")
_NEEDS_PYTHON: Final = (
    "command -v python3 > /dev/null || { apt-get update && apt-get install -y python3; } >&2"
)


def _ssh(host: str, script: str, out: IO[bytes] | None = None) -> tuple[int, bytes]:
    ran = subprocess.run(
        [*_SSH, f"root@{host}", script],
        stdin=subprocess.DEVNULL,
        stdout=out or subprocess.PIPE,
        check=False,
    )
    return ran.returncode, ran.stdout


def _script(step: Callable[..., object], arguments: dict[str, object]) -> str:
    source = Path(on_server.__file__).read_text(encoding="utf-8")
    words = ("python3", "-I", "-c", source, step.__name__, json.dumps(arguments))
    return f"{_NEEDS_PYTHON}; {shlex.join(words)}"


def take_step(host: str, step: Callable[..., object], **arguments: object) -> Any:  # noqa: ANN401
    """Run a step of ``on_server.py``, and return its JSON result."""
    code, output = _ssh(host, _script(step, arguments))
    if code:
        raise RepairError(f"The step {step.__name__} failed on {host}. The cause is shown above.")
    try:
        return json.loads(output.splitlines()[-1])  # root's .bashrc may have printed something
    except (ValueError, IndexError):
        raise RepairError(f"The step {step.__name__} gave no result on {host}.") from None


def _call_function(function: str, host: str, *words: str | Path) -> None:
    """Run a function of functions.sh."""
    command = ("bash", "-c", '. "$0" && "$@"', _FUNCTIONS, function, host, *words)
    if subprocess.call(command, stdin=subprocess.DEVNULL):
        raise RepairError(f"{function} failed for {host}. The cause is shown above.")


@functools.cache
def is_reachable(host: str) -> bool:
    """True if ssh works. Each host is tried once per command, because a dead one takes long."""
    return _ssh(host, "true")[0] == 0


def require_reachable(host: str, advice: str) -> None:
    """Stop with ``advice`` unless ssh works."""
    if not is_reachable(host):
        raise RepairError(f"{host} cannot be reached by ssh. {advice}")


def install_if_needed(host: str) -> None:
    """Install TRex if it is missing or broken. A server that works keeps its version."""
    if not take_step(host, on_server.is_installed):
        say(f"Installing TRex on {host}.")
        _call_function("install_on", host)


def objections_to(host: str, cluster: ClusterFile) -> list[str]:
    """Why ``host`` should not become a voter's machine: a typo could ruin another cluster."""
    if units := take_step(host, on_server.other_cluster, cluster_id=cluster.id):
        return [f"{host} belongs to another cluster, for which it runs {', '.join(units)}."]
    return []


def require_no_other_voter(host: str, cluster: ClusterFile, number: int | None = None) -> None:
    """Stop if ``host`` runs a voter of ``cluster`` other than ``number``. The cluster file may know
    the machine by another name, and formatting a voter there would stop the one that it has."""
    for other in take_step(host, on_server.enabled_voters):
        if other != number and other in cluster.voters and cluster.voters[other].host != host:
            listed, unit = cluster.voters[other].host, f"trex-voter@{other}"
            raise RepairError(
                f"{host} has {unit} enabled, and the cluster file has that voter on {listed}. If "
                "these are two names for one machine, choose another machine. Otherwise, run "
                f"`systemctl disable --now {unit}` on {host}, and repeat the command."
            )


def send_cluster_file(host: str, cluster: ClusterFile) -> None:
    """Copy a cluster file, which need not be the operator's current one."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "cluster.toml").write_text(cluster.text, encoding="utf-8")
        _call_function("_send_files", host, "root", "644", directory, on_server.ETC, "cluster.toml")


def send_credentials(host: str, user: str, name: str) -> None:
    """Copy the credentials ``name``, which only ``user`` may read."""
    _call_function("send_credentials", host, user, name)


def download(host: str, source: str, target: Path) -> None:
    """Copy a file from a server."""
    with target.open("wb") as out:
        if _ssh(host, shlex.join(("cat", "--", source)), out)[0]:
            raise RepairError(f"{source} cannot be copied from {host}. The cause is shown above.")


@dataclass(frozen=True)
class Journal:
    """What a voter has on its disk. ``snapshots`` are paths on the server, the oldest first.

    ``state`` is one of:

    - ``missing``: there is no journal.
    - ``unusable``: the voter cannot start from its journal.
    - ``blank``: the voter has stored nothing since it was formatted.
    - ``running``, ``intact``: the voter runs, or could be started.
    - ``unchecked``: there is a journal, but TRex does not run on the server.
    """

    state: Literal["missing", "unusable", "blank", "running", "intact", "unchecked"]
    snapshots: list[str]

    @property
    def is_lost(self) -> bool:
        """True if the voter needs to be formatted."""
        return self.state in ("missing", "unusable")

    @property
    def has_data(self) -> bool:
        """True unless the voter is known to have no data to start from."""
        return not self.is_lost and self.state != "blank"


def examine(cluster: ClusterFile, voter: Voter) -> Journal:
    """Look at a voter's disk, without changing it."""
    return Journal(**take_step(voter.host, on_server.examine, text=cluster.text, voter=voter.id))


def salvage(cluster: ClusterFile, voter: Voter, target: Path) -> bool:
    """Save a stopped voter's data. Returns False if its journal cannot be read."""
    script = _script(on_server.salvage, {"text": cluster.text, "voter": voter.id})
    with target.open("wb") as out:
        code, _ = _ssh(voter.host, script, out)
    if code not in (0, on_server.CANNOT_READ_JOURNAL):
        raise RepairError(f"Voter {voter.id} could not be salvaged. The cause is shown above.")
    return code == 0


def format_voter(cluster: ClusterFile, voter: Voter) -> None:
    """Give a voter its files and an empty journal. Whatever it had before is set aside."""
    host, has_seed = voter.host, files.LIFE_SEED.exists()
    install_if_needed(host)
    say(f"Formatting voter {voter.id} on {host}.")
    neighbours = [each.id for each in cluster.voters.values() if each.host == host]
    take_step(host, on_server.clear_voter, text=cluster.text, voter=voter.id, neighbours=neighbours)
    send_cluster_file(host, cluster)
    send_credentials(host, "trex", voter.name)
    if has_seed:
        seed = files.LIFE_SEED
        _call_function("_send_files", host, "trex", "600", seed.parent, on_server.ETC, seed.name)
    take_step(host, on_server.format_voter, text=cluster.text, voter=voter.id, has_seed=has_seed)


def start_voter(voter: Voter, *, restarts: bool = False) -> None:
    """Start a voter, now and at every boot."""
    say(f"Starting voter {voter.id} on {voter.host}.")
    take_step(voter.host, on_server.start_voter, voter=voter.id, restarts=restarts)


def retire(number: int, hosts: Iterable[str]) -> list[str]:
    """Stop voter ``number`` permanently on each host. Returns the hosts that were unreachable."""
    left = []
    for host in hosts:
        if is_reachable(host):
            say(f"Stopping voter {number} on {host}.")
            take_step(host, on_server.stop_voter, voter=number, disables=True)
        else:
            left.append(host)
            to_do(
                f"If {host} comes back, repeat this command to stop the old voter {number} there."
            )
    return left
