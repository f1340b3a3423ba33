"""The manual's default for a missing key, as it is printed."""

import os
import shutil
import subprocess

import pytest

from tests.e2e.docs.manual import BIN
from tests.helpers.readme import README, blocks
from tests.helpers.waiting import SOON_S

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.skipif(not shutil.which("jq"), reason="jq is not installed"),
]

(BLOCK,) = (each for each in blocks("sh", README.parent / "docs/keys.md") if "colour=" in each)


def colour(**variables):
    """The exit code and the colour of a script that has no ``set -e``."""
    variables |= {"PATH": f"{BIN}:{os.environ['PATH']}", "TREX_DEADLINE": str(SOON_S)}
    script = ["sh", "-c", f'{BLOCK}\nprintf %s "$colour"']
    ran = subprocess.run(script, env=os.environ | variables, capture_output=True, check=False)
    return ran.returncode, ran.stdout.decode()


def test_the_default_is_used_only_if_the_key_is_missing(trex_client, tmp_path):
    trex_client.put("app/colours", "a key with a longer name")
    assert colour() == (0, "green")
    trex_client.put("app/colour", "dark blue")
    assert colour() == (0, "dark blue")
    assert colour(TREX_CONFIG=str(tmp_path / "missing.toml")) == (1, "")
