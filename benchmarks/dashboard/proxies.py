"""How nginx and HAProxy follow the ring through ``trex render``.

    python -m benchmarks.dashboard.proxies [--only nginx|haproxy]

The processes are those of docs/proxies.md, with three voters, five servers, and no retries.
Each request has a new connection. Each server is restarted, then each is killed, and then 300
members join at once. The proxies must be on the PATH.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.e2e.docs.proxy_site import NUMBERS, PROXIES, RELOADED, Site, failed, open_site, state_of
from tests.helpers.waiting import SOON_S, until
from trex_paxos import connect_blocking
from trex_paxos.client import BlockingClient

CROWD = 300
SETTLE_S = 1.0
"""How long to watch for a late reload or a late failure."""


def restart(site: Site) -> None:
    """Print what a rolling restart costs."""
    before = site.reloads
    with site.steady_requests() as answers:
        site.restart_each()
        time.sleep(SETTLE_S)
    print(
        f"rolling restart: {len(failed(answers))} of {len(answers)} requests failed, "
        f"{site.reloads - before} reloads"
    )


def crash(site: Site, client: BlockingClient, number: int) -> dict[str, float]:
    """Kill one server, whose holder lives on, and start it again. Returns the figures."""
    with site.steady_requests() as answers:
        before, since = site.reloads, site.render.line_count
        site.servers[number].kill()
        killed_s = time.monotonic()
        until(lambda: state_of(client, number) == "down", every_s=0.01)
        down_s = time.monotonic()
        site.render.wait_for_line(RELOADED, SOON_S, since)
        reloaded_s = time.monotonic()
        time.sleep(SETTLE_S)
        reloads = site.reloads - before
        site.start_server(number)
        site.wait_for_request(number)
        time.sleep(SETTLE_S + number / len(NUMBERS))  # spreads the kills between two checks
    return {
        "seconds from the kill to the reload": reloaded_s - killed_s,
        "seconds from the member's going down to the reload": reloaded_s - down_s,
        "seconds from the kill to the last failed request": failed(answers)[-1].at_s - killed_s,
        "reloads for a kill": reloads,
    }


def crash_each(site: Site, client: BlockingClient) -> None:
    """Print how soon a dead server is out."""
    figures = defaultdict(list)
    for number in NUMBERS:
        for name, value in crash(site, client, number).items():
            figures[name].append(value)
    for name, values in figures.items():
        print(f"{name}: median {statistics.median(values):.2f}, at most {max(values):.2f}")


def join_crowd(site: Site, client: BlockingClient, file: Path) -> None:
    """Print how many reloads CROWD separate joins cause."""

    def join(number: int) -> None:
        client.join(f"web/crowd-{number}", address=f"127.0.0.1:{site.ports[1]}")

    before, began_s = site.reloads, time.monotonic()
    with ThreadPoolExecutor(30) as pool:
        list(pool.map(join, range(CROWD)))
    joins_s = time.monotonic() - began_s
    until(lambda: file.read_text().count("web/crowd-") == CROWD)
    time.sleep(SETTLE_S)
    print(f"{CROWD} joins in {joins_s:.1f} s: {site.reloads - before} reloads")


def main() -> None:
    """Measure each proxy on a cluster of its own."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=PROXIES)
    only = parser.parse_args().only
    for name in [only] if only else PROXIES:
        print(f"== {name}")
        with (
            tempfile.TemporaryDirectory() as folder,
            open_site(Path(folder), voters=3) as site,
            connect_blocking(site.cluster.config_path, deadline_s=SOON_S) as client,
        ):
            site.start_all(PROXIES[name], client)
            restart(site)
            crash_each(site, client)
            join_crowd(site, client, site.folder / PROXIES[name].file)


if __name__ == "__main__":
    main()
