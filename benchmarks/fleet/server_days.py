"""The days of ordinary servers. Each begins with a new cluster: voters remember a ring's past."""

from __future__ import annotations

import itertools
import json
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from typing import Final

from benchmarks.fleet.days import MINUTE_S, SIZE, WATCH_S, Day, Figures
from benchmarks.fleet.machines import PORT, WAIT_S, fault, run, wait_until, without_voters
from benchmarks.fleet.router import KEYS, ask, largest_share
from benchmarks.fleet.servers import GRACE_S, Site, stop_holders, strict_if_known

BUSY_CLIENTS: Final = 6
"""With that many, each request and each check waits for 3 s."""


def doctor() -> Figures:
    """The doctor's exit code, and its warnings and failures. A busy machine causes some."""
    command = ["trex", "doctor", "--json"]
    ran = subprocess.run(command, check=False, capture_output=True, timeout=WAIT_S)
    worries = [
        f"{finding['check']}: {finding['words']}"
        for finding in json.loads(ran.stdout)
        if finding["level"] in ("warn", "bad") and finding["check"] != "verdict"
    ]
    return {"exit_code": ran.returncode, "findings": worries}


def metrics() -> list[str]:
    """A voter's counts of members and their troubles, which the alerts read."""
    with closing(HTTPConnection("127.0.0.1:9001", timeout=WAIT_S)) as connection:
        connection.request("GET", "/metrics")
        page = connection.getresponse().read().decode()
    return re.findall(r"^trex_members.*", page.replace('"', ""), re.MULTILINE)


def switchover(site: Site) -> Figures:
    """Three Redis servers have the check "am I the primary?", and the role moves three times."""
    servers, strict = site.add(3), strict_if_known()
    cli = {server.name: f"redis-cli -h {server.ip} -p {PORT}" for server in servers}
    for server in servers:
        redis = ["redis-server", "--bind", server.ip, "--port", PORT, "--protected-mode", "no"]
        if server is not servers[0]:
            redis += ["--replicaof", servers[0].ip, PORT]
        server.spawn(redis, server.folder / "server.log")
        server.hold("--check-command", f"{cli[server.name]} role | grep -qx master", *strict)
    site.wait_up(servers[:1])
    answers = []
    for primary in (*servers[1:], servers[0]):
        for server in servers:
            source = "no one" if server is primary else f"{primary.ip} {PORT}"
            run(f"{cli[server.name]} replicaof {source}")
        site.wait_up([primary])
        for key in KEYS[:60]:
            (choice,) = site.router.choices(key)
            answers.append(run(f"{cli[choice.id]} set {key} 1"))
    return {"writes": len(answers), "to_replica": sum("READONLY" in each for each in answers)}


def crash(site: Site) -> Figures:
    """Two of three servers crash, and their holders live."""
    for server in site.start(3)[1:]:
        server.process.kill()
    time.sleep(5)
    with site.router.sending() as record:
        time.sleep(WATCH_S)
    return record.failures()


def busy(site: Site) -> Figures:
    """Twice in 20 s, requests queue up at a server that has the guide's settings."""
    (server,) = site.start(1, *site.guides_settings)
    was_up, sent = [True], []
    with ThreadPoolExecutor(BUSY_CLIENTS) as clients:
        for _ in range(2):
            sent += [clients.submit(ask, server.address, "slow", WAIT_S) for _ in range(16)]
            for _ in range(100):
                time.sleep(0.1)
                was_up.append(bool(site.up()))
    return {
        "times_down": list(itertools.pairwise(was_up)).count((True, False)),
        "failed": sum(request.result() is None for request in sent),
    }


def patient_hang(site: Site) -> Figures:
    """A server with the guide's settings hangs."""
    hung, *others = site.start(3, *site.guides_settings)
    with fault("hung", [hung]):
        began_s = time.monotonic()
        site.wait_up(others)
    return {"down_after_s": round(time.monotonic() - began_s, 1), "settings": site.guides_settings}


def long_cut(site: Site) -> Figures:
    """Ten holders lose the voters for three grace times beyond their leases, and return."""
    servers = site.start(10)
    with site.router.sending() as record:
        with without_voters(servers):
            time.sleep(WATCH_S + 3 * GRACE_S)
        site.wait_up(servers)
    return {**record.failures(), "share_peak": max(map(largest_share, record.routings))}


def replaced(site: Site) -> Figures:
    """All machines are killed. After the grace time, new ones come."""
    for server in site.start(SIZE):
        server.holder.kill()
        server.process.kill()
    time.sleep(WATCH_S + GRACE_S)
    first, *others = site.add(SIZE)
    first.serve()
    first.hold_by_url()
    site.wait_up([first])
    time.sleep(1)
    with site.router.sending() as record:
        for server in others:
            time.sleep(2)
            server.serve()
            server.hold_by_url()
        site.wait_up([first, *others])
    return record.failures()


def shared_fault(site: Site) -> Figures:
    """All checks answer 503, as for a shared database. Other requests still succeed."""
    servers = site.start(SIZE)
    with site.router.sending() as record:
        with fault("unhealthy", servers):
            site.wait_up([])
            time.sleep(WATCH_S)
            settled = site.router.routing()
        site.wait_up(servers)
    return {
        **record.failures(),
        "share_settled": largest_share(settled),
        "share_peak": max(map(largest_share, record.routings)),
    }


def bad_release(site: Site) -> Figures:
    """Nine of ten machines restart with a release that never passes its check."""
    released = site.start(10)[1:]
    stop_holders(released)
    with fault("unhealthy", released):
        for server in released:
            server.hold_by_url()
        logs = [server.folder / "server.log" for server in released]
        wait_until("all checks fail", lambda: all("code 503" in log.read_text() for log in logs))
        time.sleep(5)
        at_once = metrics()
        time.sleep(3 * MINUTE_S + 5)
        return {"at_once": at_once, "after_3_minutes": metrics(), "doctor": doctor()}


def no_fault(site: Site) -> Figures:
    """The first servers of a ring need two minutes to start, are drained, and later all stop."""
    servers = site.add(3)
    for server in servers:
        server.hold_by_url()
    time.sleep(2 * MINUTE_S)
    starting = doctor()
    for server in servers:
        server.serve()
    site.wait_up(servers)
    for server in servers:
        run(f"trex members drain {server.name}")
    drained = doctor()
    for server in servers:
        run(f"trex members drain {server.name} --undo")
    site.wait_up(servers)
    stop_holders(servers)
    stopped = doctor()
    wait_until("the ring is empty", lambda: not site.router.listener.state.members)
    return {"starting": starting, "drained": drained, "stopped": stopped, "empty": doctor()}


SERVER_DAYS: Final = {
    "bad-release": Day(bad_release, "counted at once, and a trouble after three minutes"),
    "no-fault": Day(no_fault, "the doctor ends with 0"),
    "long-cut": Day(long_cut, "no failed request"),
    "replaced": Day(replaced, "no failed request, from 1 s after the first is up"),
    "switchover": Day(switchover, "no write to a replica"),
    "crash": Day(crash, "no failed request after 5 s"),
    "busy": Day(busy, "never down"),
    "patient-hang": Day(patient_hang, "down after three timeouts"),
    "shared-fault": Day(shared_fault, "no failed request, and an even settled share"),
}
