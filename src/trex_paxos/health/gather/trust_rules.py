"""Reads the cluster's settings for certificates from external CAs: the trust rules that accept
them, and the certificate names that are *shut out* (rejected).

A machine's members may still be registered after its name has been shut out. This module also finds
these *left-behind* members. It looks only under the rules' prefixes that contain ``{name}``,
because healthy machines write under the other prefixes too.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterator, Sequence

from trex_paxos.client import Client
from trex_paxos.core.access.outside import (
    NAME_PART,
    RULE_PREFIX,
    SHUT_OUT_PREFIX,
    OutsideRules,
    RuleKeys,
)
from trex_paxos.core.access.patterns import starred_part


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


async def read_left_behind(
    client: Client, rules: OutsideRules, names: Collection[str]
) -> dict[str, list[str]]:
    """For each of ``names``, the ids of the members below that name's own prefixes."""
    if not names:
        return {}
    ids = sorted(member.id for member in await client.members())
    found = {}
    for name in names:
        own = {each for prefix in _own_prefixes(rules, name) for each in _below(prefix, ids)}
        found[name] = sorted(own)
    return found


def _own_prefixes(rules: OutsideRules, name: str) -> Iterator[str]:
    """Only prefixes with ``{name}`` count: healthy machines write below the other prefixes too."""
    for rule in rules.rules.values():
        if part := starred_part(rule.match, name):
            for prefix in rule.prefixes:
                if NAME_PART in prefix:
                    yield prefix.replace(NAME_PART, part)


def _below(prefix: str, sorted_ids: Sequence[str]) -> Iterator[str]:
    for index in range(bisect_left(sorted_ids, prefix), len(sorted_ids)):
        if not sorted_ids[index].startswith(prefix):
            return
        yield sorted_ids[index]
