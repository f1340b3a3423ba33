"""The stream mode, as ``trex init`` writes it and ``trex doctor`` checks it."""

from __future__ import annotations

import msgspec
import pytest
from typer.testing import CliRunner

from tests.health.evidence import CLUSTER, VOTERS, evidence, said, tip, view
from trex_paxos.cli import __main__ as cli
from trex_paxos.core.cluster import parse_cluster
from trex_paxos.health.show.doctor import ALL_WELL, WRONG

WAY = "unicast through voter 2"


def with_mode(mode):
    stream = msgspec.structs.replace(CLUSTER.stream, mode=mode)
    return msgspec.structs.replace(CLUSTER, stream=stream)


@pytest.mark.parametrize("mode", ["auto", "multicast", "unicast"])
def test_init_writes_the_mode_that_was_asked_for(tmp_path, mode):
    made = CliRunner().invoke(cli.app, ["init", str(tmp_path / "c"), "--stream", mode])
    assert made.exit_code == 0, made.stderr
    text = (tmp_path / "c" / "cluster.toml").read_text()
    assert f'\nmode = "{mode}"\n' in text
    assert parse_cluster(text).stream.mode == mode


def test_without_the_option_older_nodes_can_read_the_file(tmp_path):
    assert CliRunner().invoke(cli.app, ["init", str(tmp_path / "c")]).exit_code == 0
    text = (tmp_path / "c" / "cluster.toml").read_text()
    assert "\nmode" not in text and '\n# mode = "auto"\n' in text


def test_a_machine_without_multicast_where_unicast_works_is_a_note():
    found = evidence(unicast=WAY, multicast=frozenset())
    (line,), code = said(found, "multicast stream")
    assert (line.level, code) == ("note", ALL_WELL)
    assert "multicast of voters 1, 2, 3, 4 and 5 does not reach this machine" in line.words
    assert line.words.endswith(f"received by {WAY}") and 'mode = "unicast"' in line.advice
    (repair,), _ = said(found, "multicast repair")
    assert repair.level == "ok"


def test_one_voter_whose_multicast_is_missing_is_named_though_unicast_brings_it():
    found = evidence(unicast=WAY, multicast=frozenset(VOTERS) - {4})
    (line,), _ = said(found, "multicast stream")
    assert line.words.startswith("multicast of voter 4 does not reach")


def test_nothing_is_noted_where_multicast_is_not_wanted():
    (line,), code = said(evidence(cluster=with_mode("unicast"), unicast=WAY), "multicast stream")
    assert (line.level, code) == ("ok", ALL_WELL) and "not used" in line.words


def test_where_neither_way_brings_anything_the_network_is_blamed():
    why = "voter 1: Connection refused"
    found = evidence(cluster=with_mode("unicast"), view=view({}), unfollowed=why)
    (line,), code = said(found, "multicast stream")
    assert (line.level, code) == ("bad", WRONG)
    assert why in line.words and "archive_port" in line.advice
    (line,), code = said(evidence(view=view({}), unfollowed=why), "multicast stream")
    assert (line.level, code) == ("bad", WRONG)
    assert "multicast probably does not reach" in line.words and why in line.words


def test_a_voter_that_no_way_brings_is_named():
    tips = {voter: tip(voter) for voter in VOTERS if voter != 5}
    found = evidence(view=view(tips), unicast=WAY, multicast=frozenset())
    lines, code = said(found, "multicast stream")
    assert [(each.level, each.subject) for each in lines] == [
        ("warn", "voter 5"),
        ("note", "here"),
    ]
    assert code == WRONG
