"""The way to get Python that docs/install.md prints, with conda-forge's real build."""

from __future__ import annotations

import os
import shutil
import subprocess

import pytest

from tests.helpers.readme import README, blocks
from tests.machines.debian import OWN, ROOT, open_machines, why_not
from tests.machines.installed import SETTINGS, VOTERS_ONLY, Operator

(GET_PYTHON,) = blocks("bash", README.parent / "docs" / "install.md")
ONE_VOTER = {" trex2 trex3 trex4 trex5": "", "--voters 5": "--voters 1"}

pytestmark = [pytest.mark.e2e, pytest.mark.full, pytest.mark.timeout(3000)]


def for_one_voter(script):
    for old, new in ONE_VOTER.items():
        script = script.replace(old, new)
    return script


def give_micromamba(machines):
    """The machines have no network, so "own" gets a cache with the packages."""
    cache = ROOT / "build" / "conda"
    words = "create --yes --quiet --download-only --override-channels --channel conda-forge"
    subprocess.run(
        ["micromamba", *words.split(), "--prefix", cache / "unused", "python=3.15", "pip"],
        env=os.environ | {"CONDA_PKGS_DIRS": str(cache / "packages")},
        check=True,
    )
    shutil.copytree(cache / "packages", machines.shared / "conda", symlinks=True)
    shutil.copy(shutil.which("micromamba"), machines.shared)
    variables = "MAMBA_OFFLINE=true\\nCONDA_PKGS_DIRS=/run/shared/conda\\n"
    machines.output(OWN, f"printf '{variables}' >> /etc/environment")
    machines.output(OWN, "cp /run/shared/micromamba /usr/local/bin")


def test_a_cluster_is_installed_on_the_python_of_the_page(tmp_path):
    if reason := why_not() or ("" if shutil.which("micromamba") else "micromamba is missing"):
        pytest.skip(reason)
    with open_machines(tmp_path, ("trex1", "app1")) as machines:
        give_micromamba(machines)
        for host in (OWN, "trex1", "app1"):
            machines.output(host, "rm /usr/local/bin/python3.15")
        script = for_one_voter(f"set -e; umask 077\n{GET_PYTHON}\n{GET_PYTHON}")
        machines.output(OWN, script)
        machines.output(OWN, for_one_voter("\n".join(["set -e", *VOTERS_ONLY])))
        operator = Operator(machines)
        assert operator.data()["colour"] == "green"
        assert "/opt/python3.15/" in machines.output("trex1", "realpath /opt/trex/bin/python")

        machines.output("app1", "chmod 700 /opt/python3.15")
        operator.refused("install_on app1", "the user trex cannot run TRex")
        machines.output("app1", "test ! -e /opt/trex && chmod 755 /opt/python3.15")
        machines.output(OWN, f"{SETTINGS}; install_on app1")
