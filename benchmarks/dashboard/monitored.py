"""What Prometheus, its alerts and the Grafana dashboard show while voters are killed.

Five voters and two listeners under a light load are scraped by a real Prometheus server (Debian's
package ``prometheus``), with the alerts of ``deploy/``. The leader is killed and started again, and
after that three voters. Every panel of the dashboard is asked of the server and drawn.

    python -m benchmarks.dashboard.monitored [--out monitored.svg]

Prints a JSON line for each alert: for how long it fired, and in which phases.
"""

from __future__ import annotations

import argparse
import json
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request
from contextlib import suppress
from html import escape
from pathlib import Path
from typing import Any

import anyio
import yaml

from trex_paxos.admin.ports import PortBlock
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters import TrexError, connect

DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))
DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
PHASES = (
    ("all well", 30),
    ("leader killed", 15),
    ("well again", 20),
    ("three voters killed", 75),
    ("well again", 25),
)
"""And how long each lasts, in seconds."""
WIDTH, HEIGHT, COLUMNS = 420, 190, 3
GAP_S = 2
"""A line is broken where values are missing for this long."""
COLOURS = ("#4477aa", "#ee6677", "#228833", "#ccbb44", "#66ccee", "#aa3377", "#777777")


class Prometheus:
    """A server that scrapes ``targets`` by job."""

    def __init__(self, place: Path, port: int, targets: dict[str, list[str]]) -> None:
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(DEPLOY / "prometheus" / "alerts.yml")],
            "scrape_configs": [
                {"job_name": job, "static_configs": [{"targets": each}]}
                for job, each in targets.items()
            ],
        }
        (place / "prometheus.yml").write_text(yaml.safe_dump(config))
        self._url = f"http://127.0.0.1:{port}/api/v1"
        command = [
            "prometheus",
            f"--config.file={place / 'prometheus.yml'}",
            f"--storage.tsdb.path={place / 'data'}",
            f"--web.listen-address=127.0.0.1:{port}",
        ]
        with (place / "prometheus.log").open("w") as log:
            self.process = subprocess.Popen(command, stderr=log)

    def hold(self) -> dict[str, list[dict[str, str]]]:
        """The alerts whose conditions hold now, for however short, and their labels."""
        found = {}
        groups = yaml.safe_load((DEPLOY / "prometheus" / "alerts.yml").read_text())["groups"]
        for rule in (each for group in groups for each in group["rules"]):
            asked = urllib.parse.urlencode({"query": rule["expr"]})
            with DIRECT.open(f"{self._url}/query?{asked}") as answer:
                about = json.load(answer)["data"]["result"]
            if about:
                found[rule["alert"]] = [each["metric"] for each in about]
        return found

    def close(self) -> None:
        """End it."""
        self.process.terminate()
        self.process.wait()

    def series(self, expression: str, begin_s: float, end_s: float) -> list[dict[str, Any]]:
        """The values of ``expression``, second by second."""
        asked = {"query": expression, "start": begin_s, "end": end_s, "step": 1}
        where = f"{self._url}/query_range?{urllib.parse.urlencode(asked)}"
        with DIRECT.open(where) as answer:
            found: list[dict[str, Any]] = json.load(answer)["data"]["result"]
        return found


def with_unit(value: float, unit: str) -> str:
    """``value`` as text. ``unit`` is Grafana's name of its unit."""
    match unit:
        case "s":
            return f"{value:.3g} s" if value >= 1 else f"{value * 1000:.3g} ms"
        case "ops":
            return f"{value:.3g} a second"
        case "bytes":
            return f"{value / 2**20:,.0f} MiB"
        case "percentunit":
            return f"{value * 100:.0f} %"
    return f"{value:,.0f}"


def drawn(panel: dict[str, Any], lines: list[tuple[str, list[tuple[float, float]]]]) -> str:
    """One panel as SVG: ``lines`` are names and points, in seconds from the beginning."""
    total_s = sum(length for _, length in PHASES)
    top = max((value for _, points in lines for _, value in points), default=0) or 1.0
    parts = [f'<text x="8" y="16" font-weight="bold">{escape(panel["title"])}</text>']
    at = 0
    for name, length in PHASES:
        x, width = 8 + at * (WIDTH - 24) / total_s, length * (WIDTH - 24) / total_s
        if "killed" in name:
            parts.append(f'<rect x="{x}" y="24" width="{width}" height="130" fill="#fdd"/>')
        at += length
    scale = f"0 to {with_unit(top, panel['fieldConfig']['defaults']['unit'])}, over {total_s} s"
    parts.append(f'<text x="{WIDTH - 14}" y="16" text-anchor="end" fill="#666">{scale}</text>')
    for number, (name, points) in enumerate(lines):
        colour = COLOURS[number % len(COLOURS)]
        path, before_s = "", -GAP_S
        for at_s, value in points:
            path += "M" if at_s - before_s >= GAP_S else "L"
            path += f"{8 + at_s * (WIDTH - 24) / total_s:.1f},{154 - 128 * value / top:.1f}"
            before_s = at_s
        parts.append(f'<path d="{path}" fill="none" stroke="{colour}"/>')
        if number < len(COLOURS):
            x = 8 + number % 4 * 102
            y = 168 + number // 4 * 13
            parts.append(f'<text x="{x}" y="{y}" fill="{colour}">{escape(name[:16])}</text>')
    return "".join(parts)


def dashboard(server: Prometheus, begin_s: float, end_s: float, names: dict[str, str]) -> str:
    """All panels, as SVG; ``names`` are those of the instances."""
    panels = json.loads((DEPLOY / "grafana" / "trex.json").read_text())["panels"]
    rows = -(-len(panels) // COLUMNS)
    size = f'width="{COLUMNS * WIDTH}" height="{rows * HEIGHT}"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="11">',
        '<rect width="100%" height="100%" fill="white"/>',
    ]
    for number, panel in enumerate(panels):
        lines = []
        for target in panel["targets"]:
            for found in server.series(target["expr"], begin_s, end_s):
                name = target["legendFormat"]
                for label, value in found["metric"].items():
                    name = name.replace(f"{{{{{label}}}}}", names.get(value, value))
                values = [(at - begin_s, float(value)) for at, value in found["values"]]
                lines.append((name, [each for each in values if each[1] == each[1]]))
        x, y = number % COLUMNS * WIDTH, number // COLUMNS * HEIGHT
        parts.append(f'<g transform="translate({x},{y})">{drawn(panel, lines)}</g>')
    return "".join([*parts, "</svg>"])


async def play() -> str:
    """Run it all; the dashboard."""
    with tempfile.TemporaryDirectory() as place, LocalCluster(Path(place), 5) as cluster:
        block = PortBlock()
        ports = list(block.ports)
        block.close()

        def start(voter: int) -> None:
            where = f"127.0.0.1:{ports[voter]}"
            options = ("run", "--id", str(voter), "--health", where)
            cluster.start(f"voter-{voter}", "trex_paxos.voters", *options)

        for voter in cluster.voter_ids:
            start(voter)
        for number in (6, 7):
            name = f"listener-{number - 5}"
            own = ("--name", name, "--dir", cluster.directory / name)
            where = f"127.0.0.1:{ports[number]}"
            cluster.start(name, "trex_paxos.listeners", "run", *own, "--health", where)
        names = {f"127.0.0.1:{ports[voter]}": f"voter {voter}" for voter in cluster.voter_ids}
        others = {f"127.0.0.1:{ports[number]}": f"listener {number - 5}" for number in (6, 7)}
        targets = {"trex-voters": list(names), "trex-listeners": list(others)}
        async with connect(cluster.config_path, deadline_s=2.0) as client:
            await client.put("a", "1", deadline_s=60)
            server = Prometheus(Path(place), ports[8], targets)
            try:
                begin_s = time.time()

                async def load() -> None:
                    while True:
                        with suppress(TrexError):
                            await client.put("a", "1")
                        await anyio.sleep(0.02)

                async with anyio.create_task_group() as group:
                    group.start_soon(load)
                    for name, length_s in PHASES:
                        victims: list[int] = []
                        if "killed" in name:
                            leader = (await client.driver.find_leader(60)).voter
                            some = [each for each in cluster.voter_ids if each != leader]
                            victims = [leader] if name.startswith("leader") else some[:3]
                        for voter in victims:
                            cluster.voter(voter).kill()
                        await anyio.sleep(length_s)
                        for voter in victims:
                            start(voter)
                    group.cancel_scope.cancel()
                end_s = time.time()
                for found in server.series('ALERTS{alertstate="firing"}', begin_s, end_s):
                    tell(found, begin_s, names | others)
                return dashboard(server, begin_s, end_s, names | others)
            finally:
                server.close()


def tell(found: dict[str, Any], begin_s: float, names: dict[str, str]) -> None:
    """Print when an alert fired."""
    times = [at - begin_s for at, _ in found["values"]]
    phases, at = [], 0
    for name, length in PHASES:
        if any(at <= each < at + length for each in times):
            phases.append(name)
        at += length
    labels = found["metric"]
    about = names.get(labels.get("instance", ""), "cluster")
    row = {"alert": labels["alertname"], "about": about, "seconds": len(times), "phases": phases}
    print(json.dumps(row))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.split("\n\n")[0])
    parser.add_argument("--out", type=Path, default=Path("monitored.svg"))
    if not shutil.which("prometheus"):
        sys.exit("prometheus is not installed: apt-get install prometheus")
    parser.parse_args().out.write_text(anyio.run(play))
