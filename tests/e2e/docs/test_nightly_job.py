"""The manual's nightly job, as it is printed."""

import os

import pytest

from tests.e2e.docs.manual import BIN
from tests.helpers.readme import README, blocks, run_block
from tests.helpers.waiting import SOON_S

pytestmark = [pytest.mark.e2e, pytest.mark.full]

*_, CREATE, SCRIPT = blocks("sh", README.parent / "docs" / "keys.md")


@pytest.mark.usefixtures("trex_client")
def test_the_job_succeeds_once_a_day_on_three_machines(tmp_path):
    def shell(text):
        run_block(text, tmp_path, PATH=f"{BIN}:{os.environ['PATH']}", TREX_DEADLINE=str(SOON_S))
        return (tmp_path / "runs").read_text().split()

    script = SCRIPT.replace("/usr/local/bin/", "sh ").replace("date -u", 'date -u -d "$1"')
    (tmp_path / "nightly").write_text(script)
    (tmp_path / "report").write_text('echo "$DAY" >> runs; ! rm fail-once')
    three = "for _ in 1 2 3; do sh nightly {} & done; wait"
    assert shell("touch runs; ! sh nightly 2030-12-31") == [], "a failed read must start no job"
    shell(CREATE)
    assert shell(three.format("2030-12-31")) == ["20301231"]
    runs = shell("touch fail-once; " + three.format("2031-01-01"))
    assert runs == ["20301231", "20310101", "20310101"]
    assert shell("sh nightly 2030-12-31") == runs, "a late machine must not repeat an old day"
