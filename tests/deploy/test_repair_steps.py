"""What the recovery commands do to a server: transfers, and checks of cluster and keys."""

from __future__ import annotations

import getpass
import shlex
import shutil

import pytest

from tests.machines.folders import Folders
from trex_paxos.admin.authority import read_authority
from trex_paxos.admin.cluster_init import init_cluster
from trex_paxos.core.cluster import parse_cluster
from trex_paxos.core.credentials import parse_keys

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
from repair import server, ssh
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


def rings_in(directory):
    keys = parse_keys((directory / "keys.toml").read_text())
    return keys.voter, keys.stream


@pytest.mark.full
def test_an_older_copy_takes_the_keys_from_the_voters_at_each_step_of_a_rotation(folders, tmp_path):
    held = folders.server("trex1") / "credentials/voter-1"
    succeed(folders, SEND)
    for step in range(4):
        earlier = shutil.copytree(folders.cluster, tmp_path / f"before-{step}")
        rotate(folders.cluster)
        current = rings_in(folders.cluster / "authority")
        succeed(folders, SEND)
        assert rings_in(held) == current, "the operator's keys are further on"
        use(folders, earlier)
        assert "newer keys" in succeed(folders, SEND)
        assert rings_in(held) == rings_in(folders.cluster / "authority") == current
    use(folders, earlier)
    rotate(folders.cluster)  # the same step, with other keys
    app = folders.server("app1")
    succeed(folders, f"send_credentials app1 {USER} listener")
    assert rings_in(app / "credentials/listener") == (None, current[1])


def test_a_replaced_signing_key_does_not_come_back(folders, tmp_path):
    folders.server("trex1")
    earlier = shutil.copytree(folders.cluster, tmp_path / "earlier")
    renew = "trex cert issue --config trex/cluster/cluster.toml --role voter voter-1 --new-key"
    succeed(folders, f"{SEND} && {renew} && {SEND}")
    use(folders, earlier)
    assert "a signing key" in refusal(folders, SEND)


def test_the_keys_of_another_cluster_are_not_taken(folders, tmp_path):
    folders.server("trex1", unit="trex-voter@1")
    rotate(folders.cluster)
    succeed(folders, SEND)
    folders.cluster.rename(tmp_path / "trex/stolen")
    init_cluster(folders.cluster, 1, ["trex1"], 7400, "trex", None, None)
    before = files_in(folders.cluster)
    assert "belongs to another cluster" in refusal(folders, SEND)
    assert files_in(folders.cluster) == before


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
steps = voter.clear_voter, voter.format_voter, voter.recover, voter.start_voter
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
