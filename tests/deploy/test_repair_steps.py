"""What the recovery commands do to a server: transfers, checks of cluster and keys, going back."""

from __future__ import annotations

import getpass
import json
import shlex
import shutil

import pytest

from tests.machines.folders import Folders
from trex_paxos.admin.authority import read_authority
from trex_paxos.admin.cluster_init import init_cluster
from trex_paxos.core.cluster import parse_cluster

USER = getpass.getuser()
SEND = f"send trex1 {USER} voter-1"
STAGING = f'cluster_id = "{"c" * 32}"\n'


@pytest.fixture
def folders(tmp_path):
    made = Folders(tmp_path)
    init_cluster(made.cluster, 1, ["trex1"], 7400, "trex", None, None, data=tmp_path / "data")
    return made


def files_in(directory):
    found = (each for each in directory.rglob("*") if each.is_file() and each.name[0] != ".")
    return {each.relative_to(directory): each.read_bytes() for each in found}


def succeed(folders, script):
    ran = folders.run(script)
    assert ran.returncode == 0, ran.stdout
    return ran.stdout


def refusal(folders, script):
    ran = folders.run(script)
    assert ran.returncode == 1 and "Traceback" not in ran.stdout, ran.stdout
    return ran.stdout


def python(code):
    """A command that runs ``code`` on the operator's machine, with the modules of ``repair``."""
    start = """from pathlib import Path
from repair import plans, sending, server, ssh
from repair.cluster_file import ClusterFile
from repair.on_server import followers, voter
cluster = ClusterFile.read()
"""
    return f"PYTHONPATH=$TREX_DEPLOY/install python3 -c {shlex.quote(start + code)}"


def rotate(directory):
    config = parse_cluster((directory / "cluster.toml").read_text(), "test")
    read_authority(directory, config).rotate(directory, voter=True, stream=True)


def use(folders, copy):
    shutil.rmtree(folders.cluster)
    shutil.copytree(copy, folders.cluster)


def test_no_earlier_step_of_a_rotation_replaces_a_later_one(folders, tmp_path):
    etc = folders.server("trex1")
    succeed(folders, SEND)
    for step in range(4):
        earlier = shutil.copytree(folders.cluster, tmp_path / f"before-{step}")
        rotate(folders.cluster)
        succeed(folders, SEND)
        held, current = files_in(etc), shutil.copytree(folders.cluster, tmp_path / f"after-{step}")
        use(folders, earlier)
        assert "is outdated" in refusal(folders, SEND)
        assert files_in(etc) == held
        use(folders, current)
    use(folders, earlier)
    assert "is outdated" in refusal(folders, f"send_credentials trex1 {USER} listener")
    rotate(folders.cluster)
    assert "another stream key with the number 3" in refusal(folders, SEND)


def test_a_replaced_signing_key_does_not_come_back(folders, tmp_path):
    folders.server("trex1")
    earlier = shutil.copytree(folders.cluster, tmp_path / "earlier")
    renew = "trex cert issue --config trex/cluster/cluster.toml --role voter voter-1 --new-key"
    succeed(folders, f"{SEND} && {renew} && {SEND}")
    use(folders, earlier)
    assert "a signing key" in refusal(folders, SEND)


def test_the_keys_of_a_replaced_cluster_do_not_count(folders, tmp_path):
    etc = folders.server("trex1", unit="trex-voter@1")
    rotate(folders.cluster)
    succeed(folders, SEND)
    folders.cluster.rename(tmp_path / "trex/old-20270101T000000Z-cluster")
    init_cluster(folders.cluster, 1, ["trex1"], 7400, "trex", None, None)
    assert "belongs to another cluster" in refusal(folders, SEND)
    (folders.cluster / "life.seed").touch()  # as after a recovery by 0.13.0, which kept no list
    succeed(folders, SEND)
    assert files_in(etc / "credentials/voter-1") == files_in(
        folders.cluster / "credentials/voter-1"
    )


def test_a_confirmation_counts_as_a_prefix_or_an_export_but_not_on_its_own_line(folders):
    etc = folders.server("trex1", STAGING)
    (etc / "credentials/shop").mkdir(parents=True)
    anyway = refusal(folders, SEND).partition(" put ")[2].split()[0]
    assert "belongs to another cluster" in refusal(folders, f"{anyway}\n{SEND}")
    for line in (f"{anyway} {SEND}", f"export {anyway}\n{SEND}"):
        (etc / "cluster.toml").write_text(STAGING)
        succeed(folders, line)


def test_no_step_changes_a_machine_of_another_cluster(folders, tmp_path):
    etc = folders.server("trex1", f"{STAGING}a corrupt line", "trex-voter@1")
    before = files_in(etc)
    steps = """
assert server.retire(1, ["trex1"]) == []
steps = voter.clear_voter, voter.format_voter, voter.put_back, voter.start_voter
for step in (*steps, followers.leave_old_cluster, followers.join_new_cluster):
    try:
        ssh.take_step("trex1", step)
    except ssh.OtherClusterError:
        continue
    raise SystemExit(step)
"""
    assert "trex1 belongs to another cluster, cccccccc" in succeed(folders, python(steps))
    assert "trex-voter@1" in refusal(folders, SEND)
    assert files_in(etc) == before and not (tmp_path / "systemctl").exists()


def test_a_login_that_prints_corrupts_no_transfer(folders, tmp_path):
    etc = folders.server("trex1")
    (etc.parent / "login").write_text("printf hello; trap 'echo bye' EXIT")
    succeed(folders, SEND)
    assert files_in(etc / "credentials/voter-1") == files_in(
        folders.cluster / "credentials/voter-1"
    )
    (tmp_path / "file").write_bytes(content := bytes(range(256)) * 5000)
    fetch = 'Path("copy").write_bytes(ssh.exchange("trex1", followers.read_file, {"path": "file"}))'
    succeed(folders, python(fetch))
    assert (tmp_path / "copy").read_bytes() == content


IN_TERMINAL = """exec python3 -c 'import pty, sys
sys.exit(pty.spawn(["bash", "-c", sys.argv[1]]) >> 8)' "$script"
"""


@pytest.mark.parametrize(
    ("login", "words"),
    [
        ("read -r", "did not arrive intact"),
        ("exit 0", "did not arrive intact"),
        (IN_TERMINAL, "in a terminal"),
    ],
    ids=["reads", "exits", "terminal"],
)
def test_a_login_that_breaks_a_transfer_changes_no_file_and_shows_no_key(folders, login, words):
    etc = folders.server("trex1")
    (etc.parent / "login").write_text(login)
    shown = refusal(folders, SEND)
    assert words in shown and "PRIVATE KEY" not in shown and files_in(etc) == {}


def test_a_file_that_cannot_be_read_stops_the_whole_transfer(folders):
    etc = folders.server("trex1")
    (key := folders.cluster / "credentials/voter-1/node.key").unlink()
    key.symlink_to("missing")
    assert "node.key" in refusal(folders, SEND) and files_in(etc) == {}


def test_send_leaves_the_input_of_a_loop_alone_and_records_each_machine(folders, tmp_path):
    servers = [folders.server(host) for host in ("app1", "app2")]
    loop = f"printf 'app1\\napp2\\n' | while read host; do send $host {USER} listener; done"
    succeed(folders, loop)
    for etc in servers:
        assert (etc / "credentials/listener").stat().st_mode & 0o777 == 0o700
        assert (etc / "credentials/listener/node.key").stat().st_mode & 0o777 == 0o600
    machines = tmp_path / "trex/machines"
    assert machines.read_text().endswith(f"app1 {USER} listener\napp2 {USER} listener\n")
    machines.write_text("a mistyped line of text\n")
    assert f"Add the line 'app1 {USER} listener'" in succeed(folders, loop)


@pytest.mark.parametrize("has_data", [True, False])
def test_a_cleared_voter_gets_exactly_its_old_files_back(folders, tmp_path, has_data):
    etc, home = folders.server("trex1"), tmp_path / "data/voter-1"
    succeed(folders, SEND)
    (home / "journal").mkdir(parents=True)
    (tmp_path / "data/old-20260101T000000Z-voter-1/journal").mkdir(parents=True)
    if has_data:
        (home / "journal/1.journal").write_text("old")
    before = files_in(etc), files_in(home)

    old = parse_cluster((folders.cluster / "cluster.toml").read_text(), "test").cluster_id
    shutil.rmtree(folders.cluster)
    init_cluster(folders.cluster, 1, ["trex1"], 7400, "trex", None, None, data=tmp_path / "data")
    (folders.cluster / "predecessors").write_text(old)
    arguments = "text=cluster.text, voter=1, neighbours=[1], keeps_record=True"
    for _ in range(2):  # the recovery is repeated after it has formatted the voter
        succeed(folders, python(f'ssh.take_step("trex1", voter.clear_voter, {arguments})'))
        succeed(folders, SEND)
        (home / "journal").mkdir()
        (home / "journal/1.journal").write_text("new")
    for _ in range(2):
        succeed(folders, python('ssh.take_step("trex1", voter.put_back, text=cluster.text)'))
        current = {path: data for path, data in files_in(etc).items() if "old-" not in str(path)}
        assert (current, files_in(home)) == before


def test_an_old_voter_that_kept_running_is_reported_with_its_journal(folders, tmp_path):
    folders.server("trex9", (folders.cluster / "cluster.toml").read_text())
    (journal := tmp_path / "data/voter-1/journal").mkdir(parents=True)
    (journal / "1.journal").touch()
    folders.program("trex-voter", "#!/bin/sh\necho 1.0")
    rows = json.dumps([{"slot": 567, "accepted": 0}])
    folders.program("trex", f"#!/bin/sh\ncat > /dev/null; echo '{rows}'")
    stops = '[ "$1" != disable ] || touch "$PLACE/off"; [ -e "$PLACE/off" ] || echo active'
    folders.program("systemctl", f"#!/bin/sh\n{stops}")
    retire = """from repair import console, files
files.save_plan(plans.ORIGIN, plans.Origin(last_slot=100))
sending.retire_old_voters(plans.Recovery("", "", {"1": ["trex9"]}, []), cluster, ["trex9"])
print(console.tasks)"""
    shown = succeed(folders, python(retire))
    assert "was still running" in shown and "467 slots ahead" in shown and str(journal) in shown
