"""``trex config import --from-etcd`` against ``etcdctl make-mirror``, into one voter.

It needs etcd and etcdctl. The mirror gets only a part of the keys, and its time is scaled up. It
prints the seconds and the peak memory of the first import and of a second one after 100 changes.

    python -m benchmarks.dashboard.moving [--keys 100000] [--bytes 1000] [--part 2000]
"""

from __future__ import annotations

import argparse
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

from tests.etcd.judge import real_etcd
from tests.etcd.moving.old import Gateway
from trex_paxos import connect_blocking
from trex_paxos.core.access import Grant
from trex_paxos.dashboard.admin.ports import PortBlock
from trex_paxos.dashboard.local import LocalCluster

SOON_S = 600.0


def fill(old: Gateway, prefix: bytes, count: int, size: int) -> list[bytes]:
    """Create keys in another order than that of their names, and return them sorted."""
    chance = random.Random(0)
    keys = [b"%s%07d" % (prefix, at) for at in chance.sample(range(count), count)]
    for at in range(0, count, 100):
        puts = [{"key": key, "value": chance.randbytes(size)} for key in keys[at : at + 100]]
        old.call("kv/txn", success=[{"request_put": each} for each in puts])
    return sorted(keys)


def imported(cluster: LocalCluster, old: Gateway) -> dict[str, float]:
    """The seconds and the peak memory of one import."""
    command = sys.executable, "-m", "trex_paxos.dashboard.cli", "config", "import"
    options = "--from-etcd", old.url, "--deadline", str(SOON_S)
    began_s = time.monotonic()
    with subprocess.Popen(
        [*command, *options], env=os.environ | cluster.environment, stdout=sys.stderr
    ) as process:
        _, status, usage = os.wait4(process.pid, 0)
    assert status == 0
    return {
        "s": round(time.monotonic() - began_s, 1),
        "processor_s": round(usage.ru_utime + usage.ru_stime, 1),
        "peak_mib": usage.ru_maxrss >> 10,
    }


def mirrored_s(folder: Path, old: Gateway, keys: list[bytes]) -> float:
    """The seconds from the first to the last of the sorted ``keys``, which are below ``part/``."""
    with closing(PortBlock()) as block, LocalCluster(folder, 1) as cluster:
        address = f"127.0.0.1:{block.ports[0]}"
        cluster.authority.issue(Grant("etcd", "writer"), cluster.credentials("etcd"))
        options = "--name", "here", "--dir", folder / "here", "--etcd", address, "--no-store"
        cluster.start_voters()
        cluster.start("here", "trex_paxos.listeners", "run", *options).wait_for_line(
            "etcd.ready", SOON_S
        )
        command = "etcdctl", "--endpoints", old.url, "make-mirror", "--prefix", "part/", address
        with (
            connect_blocking(cluster.config_path, deadline_s=SOON_S) as client,
            subprocess.Popen(command, stdout=sys.stderr) as mirror,
        ):
            try:
                assert client.wait_changed(keys[0].decode(), 0)
                began_s = time.monotonic()
                assert client.wait_changed(keys[-1].decode(), 0)
                return time.monotonic() - began_s
            finally:
                mirror.kill()


def main(count: int, size: int, part: int) -> None:
    """Run and print a JSON line."""
    with (
        tempfile.TemporaryDirectory(prefix="trex-") as place,
        real_etcd(Path(place)) as address,
        closing(Gateway(f"http://{address}")) as old,
    ):
        some = fill(old, b"part/", part, size)
        fill(old, b"rest/", count - part, size)
        mirror_s = mirrored_s(Path(place) / "mirror", old, some) * count / part
        with LocalCluster(Path(place) / "import", 1) as cluster:
            cluster.start_voters()
            first = imported(cluster, old)
            old.put_all(some[:100])
            second = imported(cluster, old)
    figures = {"mirror_s": round(mirror_s, 1), "ratio": round(first["s"] / mirror_s, 3)}
    print(json.dumps({"keys": count, "first": first, "second": second, **figures}))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--bytes", type=int, default=1000)
    parser.add_argument("--part", type=int, default=2000)
    given = parser.parse_args()
    main(given.keys, given.bytes, given.part)
