"""``trex deploy-files`` writes the files for systemd and monitoring, so that the user needs no
clone of the repository.
"""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Final

import typer

import trex_paxos
from trex_paxos.cli.common import BROKEN, end, reports_errors
lazy from trex_paxos.health.fmt import visible
lazy from trex_paxos.runtime.system.durable import make_folder, write_whole
lazy from trex_paxos.runtime.system.files import reason_of
lazy from trex_paxos.runtime.system.paths import is_dir

app = typer.Typer()

MODES: Final = {
    "trex-voter@.service": 0o644,
    "trex-listener@.service": 0o644,
    "trex-agent.service": 0o644,
    "trex-proxy-agent.service": 0o644,
    "backup/trex-backup.service": 0o644,
    "backup/trex-backup.timer": 0o644,
    "backup/trex-backup-retry.timer": 0o644,
    "backup/trex-backup": 0o755,
    "trex-shape-link": 0o755,
    "prometheus/alerts.yml": 0o644,
    "grafana/trex.json": 0o644,
}
"""The files of ``deploy/`` that are written, each with its mode."""


@app.command("deploy-files")
@reports_errors
def deploy_files(directory: Annotated[Path, typer.Argument(metavar="DIR")]) -> None:
    """Write systemd units, scripts, Prometheus alerts and a Grafana dashboard to a
    directory. Files with the same names are replaced. docs/install.md uses them."""
    package = Path(trex_paxos.__file__).parent
    source = package / "deploy"
    if not is_dir(source):  # an editable install
        source = package.parent.parent / "deploy"
    for name, mode in MODES.items():
        content, target = (source / name).read_bytes(), directory / Path(name).name
        try:
            make_folder(directory)
            write_whole(target, [content], mode=mode)
        except OSError as error:
            end(BROKEN, f"{target} cannot be written: {reason_of(error, directory)}")
        print(visible(str(target)))
