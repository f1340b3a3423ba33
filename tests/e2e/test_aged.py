"""A small aged cluster, with real processes, whose old segments have become corrupt."""

from __future__ import annotations

import pytest

from benchmarks.aged.clusters import Size, build, working_copy
from benchmarks.aged.measure import Cluster, measure
from benchmarks.apart import code_of
from tests.helpers.waiting import until
from trex_paxos import open_listener_blocking

pytestmark = [pytest.mark.full, pytest.mark.timeout(900)]

SIZE = Size(days=0.2, since=300, machines=20, snapshot_slots=512, segment_bytes=1 << 16)
VOTER = ("trex-voter", "run", "--id", "1")
VERIFY = ("trex-voter", "verify", "--id", "1")


@pytest.fixture(scope="module")
def full(tmp_path_factory):
    return build(tmp_path_factory.mktemp("aged"), SIZE)["full"]


@pytest.fixture
def cluster(full, tmp_path):
    return Cluster(working_copy(full, tmp_path / "c"), code_of("this", tmp_path))


def flip_a_byte(path):
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.unlink()  # it may be a hard link
    path.write_bytes(data)


def segments_of(cluster):
    return sorted(cluster.folder.glob("voter-1/journal/*.journal"))


def test_all_programs_work_despite_a_corrupt_old_segment(cluster):
    corrupt = segments_of(cluster)[5]
    flip_a_byte(corrupt)
    assert set(measure(cluster, ["agent", "dashboard"])) == {"voter", "agent", "dashboard"}

    config = cluster.folder / "cluster.toml"
    with cluster.running(*VOTER) as voter:
        voter.wait_for_line('"voter.archive.ready"', 120)
        with open_listener_blocking(config, name="new", directory=cluster.folder / "new") as new:
            new.wait_ready(120)
            voter.wait_for_line(f"archive.journal.damaged.*{corrupt.name}", 120)
            oldest = SIZE.newest_snapshot - SIZE.snapshot_slots
            asked = f"SELECT count(*) FROM commits WHERE slot BETWEEN {oldest + 1} AND {oldest + 9}"
            until(lambda: new.sql(asked).rows[0][0] == 9, 120)

    verified = cluster.run(*VERIFY)
    assert verified.returncode == 3
    assert corrupt.name in verified.stderr
    assert "can keep running" in verified.stderr
    seed = str(cluster.folder / "1.seed")
    salvaged = cluster.run("trex-voter", "salvage", "--id", "1", "--out", seed)
    assert (salvaged.returncode, corrupt.name in salvaged.stderr) == (0, True)


def test_a_start_from_the_older_snapshot_checks_the_segments_after_it(cluster):
    flip_a_byte(max(cluster.folder.glob("voter-1/snapshots/*")))
    corrupt = segments_of(cluster)[-4]  # between the two snapshots
    intact = corrupt.read_bytes()
    flip_a_byte(corrupt)
    assert "can keep running" not in cluster.run(*VERIFY).stderr
    with cluster.running(*VOTER) as voter:
        assert voter.wait(120) == 3
        voter.wait_for_line(corrupt.name, 120)
    corrupt.write_bytes(intact)
    with cluster.running(*VOTER) as voter:
        voter.wait_for_line(f'"snapshot": {SIZE.newest_snapshot - SIZE.snapshot_slots}', 120)


def test_the_last_release_opens_the_journal(cluster, tmp_path):
    measure(cluster, [])
    old = Cluster(cluster.folder, code_of("last", tmp_path))
    with old.running(*VOTER):
        assert "green" in old.run("trex", "config", "get", "colour", "--deadline", "120").stdout
