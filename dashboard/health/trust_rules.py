"""Reads the rules for other authorities from a cluster."""

from __future__ import annotations

from typing import NamedTuple

from cryptography import x509

from trex_paxos.core.access.outside import (
    RULE_PREFIX,
    SHUT_OUT_PREFIX,
    OutsideRules,
    Rule,
    RuleKeys,
)
from trex_paxos.voters.client import Client


class Authority(NamedTuple):
    """One certificate in the bundle of a rule. Times are seconds since 1970."""

    not_after_s: int
    not_before_s: int
    subject: str


def authorities_of(rule: Rule) -> list[Authority]:
    """The authorities of ``rule``. The last one expires last."""
    return sorted(
        Authority(
            int(each.not_valid_after_utc.timestamp()),
            int(each.not_valid_before_utc.timestamp()),
            each.subject.rfc4514_string(),
        )
        for each in map(x509.load_der_x509_certificate, rule.authorities)
    )


async def read_rules(client: Client) -> tuple[OutsideRules, dict[str, int]]:
    """The rules without the shut-outs, and the version of each rule's key by the rule's name."""
    entries = {each.key.removeprefix(RULE_PREFIX): each for each in await client.list(RULE_PREFIX)}
    texts = {name: each.raw.decode(errors="replace") for name, each in entries.items()}
    rules = OutsideRules(RuleKeys(texts), client.driver.cluster.cluster_id_bytes)
    return rules, {name: each.slot for name, each in entries.items()}


async def read_shut_out(client: Client) -> dict[str, int]:
    """The names that are shut out, each with the slot that has shut it out."""
    entries = await client.list(SHUT_OUT_PREFIX)
    return {each.key.removeprefix(SHUT_OUT_PREFIX): each.slot for each in entries}
