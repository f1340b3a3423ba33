"""Only ``trex config put --force`` changes the tokens of a ring that has members."""

# ruff: noqa: F811 - fixtures are imported
import base64
import json
import re

import pytest

from tests.cli.clusters import fake, portal  # noqa: F401
from tests.cli.keyfiles.keys import config, file, put, raised_to, stored  # noqa: F401
from tests.helpers.command import Ran
from tests.helpers.waiting import SOON_S
from trex_paxos.cli.common import REFUSED
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.metadata.commands import MemberJoin, encode_command

KEY = "ring/tokens_per_weight"
EXPORT = f'colour = "green"\n"{KEY}" = "8"\n'
CONSUL = json.dumps([{"key": KEY, "flags": 0, "value": base64.b64encode(b"8").decode()}])
WITH_DRY_RUN = [
    (f"delete {KEY}", ""),
    (f"delete {KEY} --force", ""),
    ("delete --prefix ring/ --force", ""),
    ("apply -", EXPORT),
    ("apply - --prune --force", EXPORT),
    ("apply - --prune --prefix ring/ --force", '"ring/spread" = "none"'),
    ("import - --format consul", CONSUL),
]
WITHOUT = [
    (f"put {KEY} 8", ""),
    (f"cas {KEY} 8 --slot 1", ""),
    (f"cas {KEY} --delete --slot 1", ""),
]


def join(fake, member):
    fake.slot += 1
    fake.machine.apply(fake.slot, encode_command(MemberJoin(member)))


@pytest.mark.parametrize(
    ("words", "text"), WITH_DRY_RUN + WITHOUT, ids=[words for words, _ in WITH_DRY_RUN + WITHOUT]
)
def test_a_command_refuses_and_names_the_one_that_changes_the_tokens(fake, words, text):
    put(fake, **{KEY: "64"})
    join(fake, "web-1")
    ran = config(*words.split(), stdin=text.encode())
    assert (ran.code, stored(fake)) == (REFUSED, {KEY: "64"})
    advised = re.search("`trex config (put .*?)`", ran.err)[1]
    assert advised == f"put {KEY} 8 --force"
    if (words, text) in WITH_DRY_RUN:
        previewed = config(*words.split(), "--dry-run", stdin=text.encode())
        assert previewed.code == 1 and advised in previewed.err and KEY in previewed.out
    assert (config(*advised.split()).code, stored(fake)) == (0, {KEY: "8"})
    again = words.replace("--slot 1", f"--slot {fake.machine.state.config[KEY].slot}")
    assert config(*again.split(), stdin=text.encode()).code == 0


def test_an_empty_ring_or_the_same_number_needs_no_force(fake, file, monkeypatch):
    raised_to(LEVEL, fake, monkeypatch)
    put(fake, **{"ring/web/prefix": "web-"})
    join(fake, "web-1")
    assert config("apply", file(f'"{KEY}" = "64"\n"ring/web/tokens_per_weight" = "384"')).code == 0
    assert config("put", KEY, "16").code == config("put", "app/tokens_per_weight", "1").code == 0
    assert f'"{KEY}" = "16"' in config("export").out
    assert config("delete", KEY).code == config("delete", "ring/web/tokens_per_weight").code == 0


def test_the_setting_of_a_named_ring_is_not_pruned(fake, file, monkeypatch):
    raised_to(LEVEL, fake, monkeypatch)
    put(fake, **{"ring/web/prefix": "web-", "ring/web/tokens_per_weight": "16"})
    join(fake, "web-1")
    ran = config("apply", file('"ring/web/prefix" = "web-"'), "--prune", "--prefix", "ring/")
    assert ran.code == REFUSED and "put ring/web/tokens_per_weight 384 --force" in ran.err


def test_the_deletion_of_a_whole_ring_gets_no_advice_to_move_its_keys(fake, monkeypatch):
    raised_to(LEVEL, fake, monkeypatch)
    ring = {"ring/web/prefix": "web-", "ring/web/tokens_per_weight": "16"}
    put(fake, **ring)
    join(fake, "web-1")
    ran = config("delete", "--prefix", "ring/web/")
    assert (ran.code, stored(fake)) == (REFUSED, ring)
    assert "must leave" in ran.err and "--force" not in ran.err


@pytest.mark.parametrize("value", ["", "x", "65", "16\n"])
def test_an_invalid_number_gets_no_advice_to_force_it(fake, value):
    join(fake, "web-1")
    ran = config("put", KEY, value)
    assert ran.code == REFUSED and "whole number" in ran.err and "--force" not in ran.err


def test_a_certificate_that_cannot_see_the_members_needs_force(trex_cluster, tmp_path):
    client = trex_cluster.client(deadline_s=SOON_S)
    client.join("web-1")
    out = str(tmp_path / "rings")
    issued = Ran("cert", "issue", "rings", "--role", "writer", "--prefix", "ring/", "--out", out)
    assert issued.code == 0, issued.err
    words = ("config", "put", KEY, "16", "--credentials", out, "--deadline", str(SOON_S))
    ran = Ran(*words)
    assert (ran.code, client.get(KEY)) == (REFUSED, None) and "may not see" in ran.err
    assert (Ran(*words, "--force").code, client.get(KEY).value) == (0, "16")
