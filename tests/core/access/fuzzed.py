"""Cases for the fuzzer: rules, certificates of other authorities, and the keys that voters give."""

from __future__ import annotations

import asyncio
import ssl
import time
from random import Random
from types import SimpleNamespace

import msgspec

from tests.fuzz.mutate import message, spoilt
from tests.helpers.outside import CLIENTS, authority, new_key, rule_for
from trex_paxos.core.access.chains import ChainLink, is_signed_by
from trex_paxos.core.access.hiding import hidings
from trex_paxos.core.access.outside import OutsideRules, RuleKeys, parse_rule, rule_text
from trex_paxos.core.access.outside_certificates import outside_certificate, subject_of
from trex_paxos.core.credentials import assembled
from trex_paxos.core.wire.frames import encode_body
from trex_paxos.core.wire.keys import KEY_BYTES, Key, KeyRing
from trex_paxos.core.wire.messages import Answer, GivenKeys, KeysRequest
from trex_paxos.listeners.source.key_fetcher import _given

CLUSTER = bytes(16)
OWN = authority("trex test")
ROOT = authority("company", key=new_key("ed25519"))
MIDDLE = authority("middle", ROOT)
MACHINE = MIDDLE.issue("web-1.example.com", uris=["spiffe://d/a"], uses=[CLIENTS])
RULE = rule_for(CLUSTER, "*.example.com", ROOT, prefixes=("web/{name}/",), follows=True)
RULES = OutsideRules(RuleKeys({"fleet": rule_text(RULE)}), CLUSTER)
KEYS = GivenKeys({1: bytes(KEY_BYTES)}, 1, KeyRing((Key(1, bytes(KEY_BYTES)),)))


def damaged(der: bytes, chance: Random) -> bytes:
    """Most changes of a length make DER unreadable at once, so half of the cases keep them all."""
    if chance.random() < 0.5:
        return spoilt(der, chance, (der,))
    at = chance.randrange(len(der))
    byte = chance.randrange(chance.choice((32, 256)))  # the tags of ASN.1 are small
    return der[:at] + bytes([byte]) + der[at + 1 :]


def rule_case(chance: Random) -> str:
    text = rule_text(RULE)
    if chance.random() < 0.5:
        return spoilt(text.encode(), chance, ()).decode(errors="surrogateescape")
    ca = ssl.DER_cert_to_PEM_cert(damaged(ROOT.der, chance))
    return msgspec.json.encode(msgspec.json.decode(text) | {"ca": ca}).decode()


def take_rule(text: str) -> object:
    """What each port does with a rule."""
    for each in parse_rule(text).authorities:
        subject_of(each)
    rules = OutsideRules(RuleKeys({"fleet": text, "other": rule_text(RULE)}), CLUSTER)
    hidings(rules, time.time())
    return rules.holder_for(MACHINE.read, time.time())


def certificate_case(chance: Random) -> tuple[bytes, bytes]:
    if chance.random() < 0.3:
        return MACHINE.der, damaged(MIDDLE.der, chance)
    return damaged(MACHINE.der, chance), MIDDLE.der


def take_certificate(shown: tuple[bytes, bytes]) -> object:
    is_signed_by(shown[0], [OWN.der])
    chain = tuple(ChainLink(der, MACHINE.not_after_s) for der in shown)
    return RULES.holder_for(outside_certificate(shown[0], chain), time.time())


def folder_case(chance: Random) -> dict[str, bytes]:
    files = {"ca.pem": OWN.der, "node.pem": MACHINE.der}
    name = chance.choice(list(files))
    files[name] = damaged(files[name], chance)
    return {name: ssl.DER_cert_to_PEM_cert(der).encode() for name, der in files.items()}


def take_folder(files: dict[str, bytes]) -> object:
    def read(name: str) -> tuple[bytes, int, int]:
        if name == "keys.toml":
            raise FileNotFoundError
        return files.get(name, b""), 0o600, 0

    return assembled("folder", read, 0, CLUSTER)


def keys_case(chance: Random) -> bytes:
    if chance.random() < 0.5:
        return damaged(encode_body(KEYS), chance)
    return message(GivenKeys, chance)


def take_keys(body: bytes) -> object:
    async def ask(*_: object) -> object:
        return SimpleNamespace(body=encode_body(Answer(1, 1, body)))

    return asyncio.run(_given(SimpleNamespace(ask=ask), KeysRequest(1)))
