"""The members that a machine has left behind when its name was shut out.

A shut-out ends the machine's rights, and undoes none of its writes. Routers still send requests to
a member without a lease, and to a silent member while most of its ring is down.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterator, Mapping, Sequence

from trex_paxos.core.access.outside import NAME_PART, OutsideRules
from trex_paxos.core.access.patterns import starred_part
from trex_paxos.core.errors import quoted
from trex_paxos.dashboard.health.finding import Finding
from trex_paxos.dashboard.health.trust_rules import CHECK
from trex_paxos.voters.client import Client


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


def findings(left_behind: Mapping[str, Sequence[str]]) -> Iterator[Finding]:
    """The doctor's warnings for a result of :func:`read_left_behind`."""
    for name, members in left_behind.items():
        if members:
            words = f"the name is shut out, but members such as {members[0]!r} may get requests"
            advice = f"Remove the members that `trex cert shut-out {quoted(name)}` lists."
            yield Finding(CHECK, "warn", name, words, advice)
