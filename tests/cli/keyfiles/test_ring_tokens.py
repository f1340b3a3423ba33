"""A file of keys, such as a new cluster's export, moves no member's keys without --force."""

# ruff: noqa: F811 - fixtures are imported
import base64
import json

import pytest

from tests.cli.clusters import fake, portal  # noqa: F401
from tests.cli.keyfiles.keys import config, file, put, raised_to, stored  # noqa: F401
from trex_paxos.cli.common import REFUSED
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.metadata.commands import MemberJoin, encode_command

KEY = "ring/tokens_per_weight"
EXPORT = f'colour = "green"\n"{KEY}" = "64"\n'
CONSUL = json.dumps([{"key": KEY, "flags": 0, "value": base64.b64encode(b"64").decode()}])


def join(fake, member):
    fake.slot += 1
    fake.machine.apply(fake.slot, encode_command(MemberJoin(member)))


@pytest.mark.parametrize(
    ("text", "words"), [(EXPORT, ["apply"]), (CONSUL, ["import", "--format", "consul"])]
)
def test_other_tokens_for_a_ring_with_members_need_force(fake, file, text, words):
    join(fake, "web-1")
    words = [*words, file(text)]
    refused, previewed = config(*words), config(*words, "--dry-run")
    assert (refused.code, previewed.code, stored(fake)) == (REFUSED, 1, {})
    for ran in (refused, previewed):
        assert f"{KEY} from 8 to 64 needs --force" in ran.err
    assert KEY in previewed.out
    assert (config(*words, "--force").code, stored(fake)[KEY]) == (0, "64")


def test_an_empty_ring_or_the_same_number_needs_no_force(fake, file, monkeypatch):
    raised_to(LEVEL, fake, monkeypatch)
    put(fake, **{"ring/web/prefix": "web-"})
    join(fake, "web-1")
    wanted = f'{EXPORT}"ring/web/tokens_per_weight" = "384"'
    assert config("apply", file(wanted)).code == 0
    assert stored(fake)[KEY] == "64"


def test_pruning_the_setting_of_a_named_ring_needs_force(fake, file, monkeypatch):
    raised_to(LEVEL, fake, monkeypatch)
    put(fake, **{"ring/web/prefix": "web-", "ring/web/tokens_per_weight": "16"})
    join(fake, "web-1")
    ran = config("apply", file('"ring/web/prefix" = "web-"'), "--prune", "--prefix", "ring/")
    assert ran.code == REFUSED and "from 16 to 384 needs --force" in ran.err
