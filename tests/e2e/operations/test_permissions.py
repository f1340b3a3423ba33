"""An error about permissions names the folder, the user, and a command that mends it."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.helpers.command import Ran
from tests.helpers.readme import run_block

BIN = Path(sys.executable).parent
USER = "nobody"
ENVIRONMENT = {"PATH": f"{BIN}:{os.defpath}:/usr/sbin", "TREX_CONFIG": "cluster/cluster.toml"}
CLIENT = """python -c "
from trex_paxos.voters import Unavailable, connect_blocking
with connect_blocking(deadline_s=0.01) as client:
    try:
        client.get('a')
    except Unavailable:
        pass  # no voter runs
" """
VOTER = "trex-voter run --id 1"
LISTENER = "trex-listener run --name a --dir data/a"
VOTER_KEYS = "cluster/credentials/voter-1"

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.full,
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root"),
]


def attempt(command, place, user=USER):
    """Whether ``command`` works, and its output. A server is stopped when it runs, or waits."""
    process = subprocess.Popen(
        ["bash", "-c", command],
        cwd=place,
        env=ENVIRONMENT,
        user=user,
        group=65534 if user == USER else 0,
        extra_groups=[],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    output = ""
    with process:
        for line in process.stdout:
            output += line
            if re.search(r"voter\.ready|listener\.started|\.start\.waits", line):
                process.terminate()
    return process.returncode == 0 and ".start.waits" not in output, output


@pytest.fixture
def place():
    """A cluster of one voter, with the data in ``data``. All of it belongs to USER."""
    with tempfile.TemporaryDirectory() as name:  # USER cannot reach `tmp_path`
        folder = Path(name).resolve()
        folder.chmod(0o755)
        if not attempt("python -c 'import trex_paxos'", folder)[0]:
            pytest.skip(f"the user {USER} cannot run this installation of TRex")
        cluster, data = str(folder / "cluster"), str(folder / "data")
        assert Ran("init", cluster, "--voters", "1", "--data-dir", data, "--format").code == 0
        run_block(f"chown -R {USER} cluster data", folder)
        yield folder


CASES = {
    "cluster file": (
        "chown root cluster/*.toml; chmod 600 cluster/*.toml",
        "trex cert show",
        "cluster",
    ),
    "folder of the cluster file": ("chown root cluster; chmod 700 cluster", CLIENT, "cluster"),
    "library": ("chown -R root cluster/credentials", CLIENT, "cluster/credentials/admin"),
    "open key": ("chmod 644 cluster/credentials/admin/*", CLIENT, "cluster/credentials/admin"),
    "named credentials": (
        f"chown -R root {VOTER_KEYS}",
        f"{VOTER} --credentials {VOTER_KEYS}",
        VOTER_KEYS,
    ),
    "named to trex": (
        "chown -R root cluster/credentials/admin",
        "trex config get a --deadline 0.01 --credentials cluster/credentials/admin || [ $? = 4 ]",
        "cluster/credentials/admin",
    ),
    "authority": (
        "chown -R root cluster/authority",
        "trex cert issue --role reader a",
        "cluster/authority",
    ),
    "new credentials": ("true", "trex cert issue --role reader a --out a/b", "a/b"),
    "init": ("mkdir -m 700 new", "trex init new --voters 1", "new"),
    "deploy-files": ("true", "trex deploy-files 'a b'", "a b"),
    "format": ("rm -r data", "trex-voter format --id 1", "data/voter-1"),
    "root's journal": ("chown -R root data", VOTER, "data/voter-1"),
    "one segment": (
        "chown root data/*/journal/*; chmod 600 data/*/journal/*",
        VOTER,
        "data/voter-1",
    ),
    "verify": ("chown root data/*; chmod 700 data/*", "trex-voter verify --id 1", "data/voter-1"),
    "new listener": ("chown root data", LISTENER, "data/a"),
    "root's listener": ("mkdir -m 700 data/a", LISTENER, "data/a"),
    "root's store": (
        f"install -d -m 700 -o {USER} data/a; touch data/a/store.duckdb.lock",
        LISTENER,
        "data/a",
    ),
    "no store": ("mkdir data/a", f"{LISTENER} --no-store", "data/a"),
    "open listener": (f"install -d -o {USER} data/a", LISTENER, "data/a"),
}


@pytest.mark.parametrize("case", CASES)
def test_the_command_in_the_error_mends_the_permission(place, case):
    harm, command, folder = CASES[case]
    run_block(harm, place)
    works, output = attempt(command, place)
    assert not works and f"user {USER}" in output and str(place / folder) in output, output
    run_block(re.findall("run as root: `(.*?)`", output)[0], place)
    works, output = attempt(command, place)
    assert works, output


def test_root_is_told_to_act_as_the_owner_of_credentials(place):
    works, output = attempt(CLIENT, place, user="root")
    assert not works and "chown" not in output
    prefix = re.findall("with the prefix `(.*?)`", output)[0]
    copy = "cp -r cluster/credentials/admin mine && TREX_CREDENTIALS=mine"
    for way in (prefix, copy):
        works, output = attempt(f"{way} {CLIENT}", place, user="root")
        assert works, output


def test_no_advice_gives_away_a_folder_of_the_system(place):
    works, output = attempt("trex deploy-files /usr", place)
    assert (
        not works
        and f"/usr is a system directory, which is not meant for user {USER}" in output
        and "chown" not in output
    )


def test_root_formats_for_the_user_of_the_voter(place):
    run_block("rm -r data", place)
    for command, user in (("trex-voter format --id 1", "root"), (VOTER, USER)):
        works, output = attempt(command, place, user)
        assert works, output
    assert run_block(f"find data ! -user {USER}", place) == ""
    assert place.owner() == "root"
