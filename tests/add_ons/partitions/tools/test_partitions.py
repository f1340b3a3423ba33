"""``trex partitions``, with real processes and one real voter for all tests."""

import itertools
import json
import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.helpers.command import TREX, Ran, trex
from tests.helpers.waiting import SOON_S, until
from trex_paxos.cli import common
from trex_paxos.cli.wrapper.job import LOST
from trex_paxos.client.blocking import connect_blocking
from trex_paxos.core.metadata.kv.commands import KvRevoke
from trex_paxos.dashboard.local import LocalCluster

NOTE = 'echo "$TREX_PARTITION_GROUP $TREX_PARTITION $TREX_FENCING_TOKEN $$" >> starts'
PLAIN = f"{NOTE}; exec sleep 999"
STUBBORN = f"""
exec 9> "lock-$TREX_PARTITION"
flock -n 9 || echo "$TREX_PARTITION" >> overlaps
(setsid sh -c 'trap "" TERM; {NOTE}; exec sleep 999' &)
exec sleep 999
"""
"""Its orphan leaves the session, ignores SIGTERM, and holds a file lock of the partition."""
_numbers = itertools.count()


class Start(NamedTuple):
    group: str
    partition: str
    token: int
    pid: int

    @property
    def lives(self):
        return Path(f"/proc/{self.pid}").exists()


class Group:
    """A new group. Its workers' leases outlast the test, so only a release moves a partition."""

    def __init__(self, folder):
        self.name = f"g{next(_numbers)}"
        self.folder = folder
        self.workers = []

    def run(self, name, script, *options, program=(TREX,)):
        words = ["partitions", "run", self.name, "--name", name, "--ttl", "600", *options]
        with (self.folder / f"{name}.err").open("a") as err:
            process = subprocess.Popen(
                [*program, *words, "--", "sh", "-c", script],
                cwd=self.folder,
                stderr=err,
                start_new_session=True,
            )
        self.workers.append(process)
        return process

    def read(self, name):
        path = self.folder / name
        return path.read_text() if path.exists() else ""

    def starts(self, least=0):
        """What the commands have noted, once that is at least this much."""
        until(
            lambda: self.read("starts").count("\n") >= least,
            explain=lambda: [each.read_text() for each in self.folder.glob("*.err")],
        )
        lines = map(str.split, self.read("starts").splitlines())
        return [Start(group, name, int(token), int(pid)) for group, name, token, pid in lines]

    def do(self, verb, *words):
        return Ran("partitions", verb, self.name, *words)

    def column(self, name):
        return [each[name] for each in self.do("show", "--json").rows[0]["partitions"]]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("partitions") / "cluster"
    with LocalCluster(folder, voters=1) as cluster, pytest.MonkeyPatch.context() as patch:
        patch.setenv("TREX_CONFIG", str(cluster.config_path))
        patch.setenv("TREX_DEADLINE", "60")
        cluster.start_voter(1)
        with connect_blocking(deadline_s=SOON_S) as client:
            until(lambda: Ran("partitions", "add", "first", "a").code == 0)
            cluster.client = client
            yield cluster


@pytest.fixture
def group(cluster, tmp_path):  # noqa: ARG001 - the voter must outlive the workers
    group = Group(tmp_path)
    yield group
    for process in group.workers:
        process.kill()
        process.wait()
    for each in group.starts():  # with --kill-after inf, a keeper would wait for ever
        with suppress(OSError):
            if Path(f"/proc/{each.pid}/cwd").readlink() == tmp_path:
                os.kill(each.pid, signal.SIGKILL)


def keeper_of(process):
    """The child of a front that is not its witness."""
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            found = re.match(rf"(\d+) \(worker-keeper\) . {process.pid} ", path.read_text())
        except OSError:
            continue
        if found:
            return int(found[1])
    raise AssertionError("it has no keeper")


def follow_advice(text):
    """Run the last command that ``text`` advises."""
    ran = Ran(*shlex.split(re.findall(r"`trex ([^`]*)`", text)[-1]))
    assert ran.code == 0, ran.err
    return ran


def test_options_end_at_the_first_word_of_the_command(group):
    command = ("sh", "-c", 'echo "$0" "$@" > words', "-h", "--count", "0")
    words = (TREX, "partitions", "run", group.name, "--count", "1", *command)
    group.workers.append(subprocess.Popen(words, cwd=group.folder))
    until(lambda: group.read("words") == "-h --count 0\n")


@pytest.mark.parametrize(("send", "number"), [(os.kill, "SIGTERM"), (os.killpg, "SIGINT")])
def test_each_partition_has_a_command_until_a_signal_ends_all(group, send, number):
    script = f"trap 'echo term >> terms; exit 1' TERM; sleep 999 & {NOTE}; wait"
    worker = group.run("a", script, "--count", "3", "--address", "a:80", "--kill-after", "inf")
    starts = sorted(group.starts(3))
    tokens = group.column("token")
    assert [each[:3] for each in starts] == [(group.name, str(n), tokens[n]) for n in range(3)]
    (route,) = group.do("owner", "some key", "--json").rows
    assert (route["owner"], route["address"]) == ("a", "a:80")
    assert route["token"] == tokens[int(route["partition"])]
    (row,) = (each for each in Ran("partitions", "--json").rows if each["group"] == group.name)
    assert {"partitions": 3, "workers": 1, "unowned": 0, "failing": 0}.items() <= row.items()

    send(worker.pid, signal.Signals[number])
    assert worker.wait(SOON_S) == 0
    assert group.read("terms") == "term\n" * 3 and not any(each.lives for each in starts)
    created, joined = group.read("a.err").splitlines()
    assert joined == f"trex: worker 'a' has joined '{group.name}'"
    assert group.column("state") == ["unowned"] * 3
    follow_advice(created)
    assert "there is no group" in group.do("show").err


def test_a_partition_moves_only_when_its_whole_tree_has_ended(group):
    options = ("--count", "4", "--kill-after", "0.5")
    first = group.run("a", STUBBORN, *options)
    before = {each.partition: each for each in group.starts(4)}
    group.run("b", STUBBORN, *options)
    moved = {each.partition: each for each in group.starts(6)[4:]}
    assert {name for name, each in before.items() if not each.lives} == set(moved)
    assert all(each.token > before[name].token for name, each in moved.items())
    assert "the command still ran after SIGTERM, and was killed" in group.read("a.err")

    os.killpg(first.pid, signal.SIGKILL)
    group.starts(8)
    assert group.column("owner") == ["b"] * 4 and not any(each.lives for each in before.values())
    assert group.read("overlaps") == ""
    until(lambda: "trex was killed" in group.read("a.err"))


def test_an_orphan_that_nobody_has_seen_ends_before_its_command_starts_again(group):
    script = STUBBORN.replace("\nexec sleep 999", "\nread word < told; exit 3")
    os.mkfifo(group.folder / "told")
    group.run("a", script, "--count", "1", "--kill-after", "0.3")
    (first,) = group.starts(1)
    (group.folder / "told").write_text("fail\n")
    assert group.starts(2)[1].token == first.token
    assert not first.lives and group.read("overlaps") == ""


def test_the_commands_end_when_the_keeper_is_killed(group):
    worker = group.run("a", STUBBORN, "--count", "2", "--ttl", "6", "--kill-after", "inf")
    starts = group.starts(2)
    os.kill(keeper_of(worker), signal.SIGKILL)
    assert worker.wait(SOON_S) == LOST and not any(each.lives for each in starts)
    assert "died. Their commands were ended" in group.read("a.err")


def test_a_worker_that_is_cut_off_kills_its_commands_and_joins_again(cluster, group):
    group.run("a", STUBBORN, "--count", "1", "--ttl", "2", "--kill-after", "inf")
    group.starts(1)
    cluster.voter(1).pause()
    try:
        until(lambda: not any(each.lives for each in group.starts()))
        before = group.starts()
    finally:
        cluster.voter(1).resume()
    assert group.starts(len(before) + 1)[-1].token > before[-1].token
    assert "ends its commands and joins again" in group.read("a.err")
    assert group.read("overlaps") == ""


def test_a_worker_that_loses_its_lease_while_it_leaves_kills_an_overdue_command(group):
    impatient = (
        "from trex_paxos.partitions.cli import partition_keeper as keeper; "
        "keeper.STOP_S = 0; from trex_paxos.commands import trex; trex()"
    )
    options = ("--count", "1", "--ttl", "12", "--kill-after", "inf")
    worker = group.run("a", STUBBORN, *options, program=(sys.executable, "-c", impatient))
    (start,) = group.starts(1)
    worker.terminate()
    until(lambda: "was told to stop, and has not" in group.do("show").out)
    follow_advice(group.do("show").out)
    assert worker.wait(SOON_S) == common.REFUSED and not start.lives


def test_a_failed_command_starts_again_and_one_that_returned_does_not(group):
    assert group.do("add", "good", "bad", "good", "--json").rows[0]["added"] == 2
    group.run("a", f'{NOTE}; test "$TREX_PARTITION" = good || exit 3')
    assert [each.partition for each in group.starts(4)].count("good") == 1
    until(lambda: "1 failing, 1 returned" in group.do("show").out)
    assert "Partition bad: CommandError: the command has ended with exit code 3" in (
        group.do("show").out
    )
    assert "'bad': the command has ended with exit code 3. It is started" in group.read("a.err")
    assert "Traceback" not in group.read("a.err")
    assert group.do("remove", "bad", "absent", "--json").rows[0]["removed"] == 1
    until(lambda: group.column("name") == ["good"])


def test_a_worker_with_a_grace_time_leaves_its_partitions_kept(group):
    other = group.run("b", PLAIN, "--count", "2")
    group.starts(2)
    worker = group.run("a", PLAIN, "--count", "2", "--grace", "600")
    group.starts(3)
    worker.terminate()
    assert worker.wait(SOON_S) == 0 and other.poll() is None
    until(lambda: sorted(group.column("state")) == ["kept", "owned"])
    drained = group.do("drain", "a")
    until(lambda: group.column("owner") == ["b", "b"])
    follow_advice(drained.out)


def test_end_hold_takes_the_partitions_that_a_drain_waits_for(group):
    worker = group.run("-a b", STUBBORN, "--count", "2", "--kill-after", "0")
    starts = group.starts(2)
    frozen = (worker.pid, keeper_of(worker))  # in this order, or the front continues its keeper
    try:
        for pid in frozen:
            os.kill(pid, signal.SIGSTOP)
            until(lambda pid=pid: ") T " in Path(f"/proc/{pid}/stat").read_text())
        late = group.do("drain", "--deadline", "0.1", "--", "-a b")
        assert late.code == common.NO_QUORUM and "still owns 2 partitions" in late.err
        ended = group.do("end-hold", "--", "-a b")
        assert "had not released 2 partitions" in ended.out and "stays drained" in ended.out
        assert group.column("owner") == [None, None]
    finally:
        for pid in frozen:
            os.kill(pid, signal.SIGCONT)
    until(lambda: not any(each.lives for each in starts))
    follow_advice(ended.out)
    assert group.starts(4)[-1].token > starts[-1].token


def test_a_worker_that_cannot_work_does_not_join(group):
    (group.folder / "script").write_text("#!/no/such/shell\n")
    (group.folder / "script").chmod(0o755)
    for words, code, reason in (
        (("--", "no-such-program"), 127, "no-such-program cannot be started: No such file"),
        (("--", "./script"), 127, "its first line names '/no/such/shell'"),
        (("--", group.folder), 126, "cannot be started: Permission denied"),
        (("--grace", "5", "--", "true"), common.USAGE, "Give --name too"),
        (("--ttl", "0.3", "--", "true"), common.USAGE, "a lease of 300 ms is too short"),
    ):
        ran = trex("partitions", "run", group.name, *words, cwd=group.folder)
        assert ran.returncode == code and reason in ran.stderr, ran.stderr
    assert "there is no group" in group.do("show").err
    ran = trex("partitions", "run", "first", "--count", "2", "--", "true")
    assert ran.returncode == common.REFUSED and "not 2 numbered partitions" in ran.stderr


def test_a_wrong_name_is_explained(group):
    assert Ran("partitions", "show", "a/b").code == common.USAGE
    assert group.do("add", "a\n").code == common.USAGE
    assert "there is no group" in group.do("owner", "a").err
    added = group.do("add", "a", "c ")
    assert "Warning: the name 'c '" in added.err and "The group was created" in added.err
    group.do("remove", "c ")
    assert "has no worker 'w'" in group.do("drain", "w").err
    follow_advice(group.do("owner", "b").err)
    assert "a, b" in follow_advice(Ran("partitions", group.name).err).out


@pytest.mark.parametrize("options", [("--read-all",), ()])
def test_a_writer_may_be_limited_to_its_group(cluster, group, monkeypatch, options):
    limits = ["--prefix", f"partitions/{group.name}/", *options]
    assert Ran("cert", "issue", group.name, "--role", "writer", *limits).code == 0
    cluster.client.put("partitions/first/drained/w", '{"time_ms": 0}')
    monkeypatch.setenv("TREX_CREDENTIALS", str(cluster.credentials(group.name)))

    assert group.do("add", "x").code == 0
    worker = group.run("a", PLAIN)
    group.starts(1)
    drained = group.do("drain", "a")
    assert group.column("owner") == [None]
    follow_advice(drained.out)
    group.starts(2)
    lease = json.loads(cluster.client.get(f"partitions/{group.name}/workers/a").value)["lease"]
    with connect_blocking() as limited:  # as `end-hold` does
        limited.execute(KvRevoke(lease, (f"partitions/{group.name}/",)))
    group.starts(3)
    worker.terminate()
    assert worker.wait(SOON_S) == 0 and group.column("owner") == [None]

    listed = {each["group"] for each in Ran("partitions", "--json").rows}
    assert group.name in listed and ("first" in listed) == ("--read-all" in options)
    for words in ("add first b", "remove first a", "drain first w --undo", "end-hold first w"):
        ran = Ran("partitions", *words.split())
        assert ran.code == common.REFUSED and f"partitions/{group.name}/" in ran.err, words
    ran = trex("partitions", "run", "first", "--", "true")
    assert ran.returncode == common.REFUSED and f"partitions/{group.name}/" in ran.stderr


def test_a_daemon_that_ends_with_0_is_started_again_if_asked(group):
    group.run("a", NOTE, "--count", "1", "--restart")
    assert len({each.token for each in group.starts(3)}) == 1


def test_a_command_that_stops_touching_its_file_is_ended_and_tried_elsewhere(group):
    touching = f'{NOTE}; while sleep 0.1; do touch "$TREX_PROGRESS_FILE"; done'
    group.run("a", PLAIN, "--count", "1", "--progress", "1", "--kill-after", "0")
    (stalled,) = group.starts(1)[:1]
    until(lambda: "1 stalled" in group.do("show").out)
    group.run("b", touching, "--count", "1", "--progress", "30")
    until(lambda: group.column("owner") == ["b"])
    assert not stalled.lives and "no sign of progress" in group.read("a.err")
    until(
        lambda: (
            not Ran("config", "list", f"partitions/{group.name}/health/failures/", "--json").rows
        )
    )
