"""Writes that would damage the list of revocations, or a rule."""

import pytest

from tests.helpers.outside import authority, rule_for
from trex_paxos.core.access import REVOKED_KEY
from trex_paxos.core.access.outside import RULE_PREFIX, rule_text
from trex_paxos.core.access.writes import why_damaging
from trex_paxos.core.metadata.commands import (
    BytesCas,
    BytesPut,
    ConfigCas,
    ConfigDelete,
    ConfigGet,
    ConfigPut,
    KeyPut,
    Txn,
    encode_command,
)
from trex_paxos.core.metadata.machine import MetadataMachine

WAYS = {
    "put": ConfigPut,
    "cas": lambda key, text: ConfigCas(key, 0, text),
    "bytes": lambda key, text: BytesPut(key, text.encode()),
    "bytes-cas": lambda key, text: BytesCas(key, 0, text.encode()),
    "then": lambda key, text: Txn(then=(ConfigPut("a", "b"), ConfigPut(key, text))),
    "otherwise": lambda key, text: Txn(otherwise=(ConfigGet(key), BytesPut(key, text.encode()))),
}


def why(command, held="[]"):
    machine = MetadataMachine()
    machine.apply(1, encode_command(ConfigPut(REVOKED_KEY, held)))
    return why_damaging(encode_command(command), machine.state)


@pytest.mark.parametrize("way", WAYS)
def test_only_a_list_of_serials_is_written(way):
    for text in ("1a2b3c", "", "{}", "[1]", '["1A"]', '["1a:2b"]', '[""]', '["1a\\n"]', "[" * 9999):
        assert "must be a JSON array" in why(WAYS[way](REVOKED_KEY, text)), text
        assert not why(WAYS[way](REVOKED_KEY + "-notes", text))
    for text in ("[]", f'[ "1a", "{"f" * 40}" ]\n'):
        assert not why(WAYS[way](REVOKED_KEY, text))


@pytest.mark.parametrize("way", WAYS)
def test_only_a_rule_is_written(way):
    rule = rule_text(rule_for(bytes(16), "*.example.com", authority("company")))
    assert not why(WAYS[way](RULE_PREFIX + "fleet", rule))
    assert "must be a rule" in why(WAYS[way](RULE_PREFIX + "fleet", rule[:-1]))


def test_the_list_has_no_lease():
    assert "lease" in why(KeyPut(REVOKED_KEY, "[]", 7))
    assert "lease" in why(Txn(then=(BytesPut(REVOKED_KEY, b"[]", 7),)))


def test_what_an_earlier_version_wrote_holds_up_no_repair():
    assert not why(ConfigPut(REVOKED_KEY, '["1A", "2b"]'), held='["1A"]')
    assert not why(ConfigPut(REVOKED_KEY, '["2b"]'), held="1a2b3c")
    assert not why(ConfigDelete(RULE_PREFIX + "fleet"))
    assert not why(ConfigCas(RULE_PREFIX + "fleet", 1, None))


def test_other_commands_pass():
    assert not why(ConfigPut("a", "b"))
    assert not why(ConfigPut("a", REVOKED_KEY))
    assert not why_damaging(REVOKED_KEY.encode(), MetadataMachine().state)
