"""Servers that are only directories, for quick tests of the recovery commands and their steps.

The stand-in for ssh runs a command on this machine, with the server's paths replaced.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
SSH = """#!/bin/bash
while [[ $1 == -o ]]; do shift 2; done
server=$PLACE/servers/${1#root@} script=$2
[ -d "$server" ] || exit 255
script=${script//\\/etc\\/trex/$server/etc}
script=${script//\\/etc\\/systemd\\/system/$server/units}
script=${script//\\/var\\/lib\\/trex-backup/$PLACE/hourly}
script=${script//\\/usr\\/local\\/bin/$PLACE/bin}
[ ! -e "$server/login" ] || . "$server/login"
eval "$script"
"""


class Folders:
    """An operator with ``cluster`` as ~/trex/cluster, and the servers that ``server`` creates."""

    def __init__(self, place: Path) -> None:
        self.place = place
        self.cluster = place / "trex" / "cluster"
        for name in ("bin", "hourly", "data", "trex/unpacked/trex_paxos"):
            (place / name).mkdir(parents=True)
        (place / "trex/unpacked/trex_paxos/deploy").symlink_to(ROOT / "deploy")
        self.program("ssh", SSH)
        self.program("systemctl", '#!/bin/sh\necho "$*" >> "$PLACE/systemctl"')
        self.program("sync", "#!/bin/sh")  # it would wait for everything else on this machine
        path = os.pathsep.join((f"{place}/bin", str(Path(sys.executable).parent), os.defpath))
        self.variables = {"PATH": path, "HOME": str(place), "PLACE": str(place)}

    def program(self, name: str, text: str) -> None:
        (file := self.place / "bin" / name).write_text(text)
        file.chmod(0o755)

    def server(self, host: str, cluster_file: str = "", unit: str = "") -> Path:
        """Create a server on which ``unit`` is enabled. Returns its /etc/trex."""
        server = self.place / "servers" / host
        (wants := server / "units/multi-user.target.wants").mkdir(parents=True)
        (server / "units/trex-voter@.service").touch()
        (server / "etc").mkdir()
        if cluster_file:
            (server / "etc/cluster.toml").write_text(cluster_file)
        if unit:
            (wants / f"{unit}.service").touch()
        return server / "etc"

    def run(self, script: str) -> subprocess.CompletedProcess[str]:
        """Run ``script`` with the guide's functions. The result's ``stdout`` has stderr too."""
        return subprocess.run(
            ["bash", "-c", f". {ROOT}/deploy/install/functions.sh; {script}"],
            cwd=self.place,
            env=self.variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=200,
        )
