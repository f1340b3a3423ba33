"""The rules for other authorities: reading them from a cluster, and the doctor's findings."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from cryptography import x509

from trex_paxos.core.access.outside import (
    RULE_PREFIX,
    SHUT_OUT_PREFIX,
    OutsideRules,
    Rule,
    RuleKeys,
)
from trex_paxos.core.errors import quoted
from trex_paxos.core.monitoring.certificates import CERTIFICATE_WARN_S
from trex_paxos.core.wire.messages import Status
from trex_paxos.dashboard.health.finding import Finding
from trex_paxos.runtime.credentials import date
from trex_paxos.voters.client import Client

CHECK: Final = "certificates"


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


def how_to_confirm(name: str) -> str:
    """What to do about the rule ``name``, which is off since a restore."""
    return (
        "Shut out again each name that was shut out after the backup (`trex cert shut-out NAME`). "
        f"Then run `trex cert trust {name} --confirm`."
    )


def findings(rules: OutsideRules, statuses: Mapping[int, Status], now_s: int) -> Iterator[Finding]:
    """What keeps out the holders of ``rules``, now or soon."""
    for name, why in rules.unreadable.items():
        yield Finding(
            CHECK, "warn", f"rule {name}", f"it cannot be read, so it admits nobody: {why}",
            f"Make it again with `trex cert trust`, or run `trex cert trust {quoted(name)} "
            "--remove`.",
        )  # fmt: skip
    for name, rule in rules.rules.items():
        if not rules.is_on(rule):
            words = "it is off since a restore, so its holders are refused"
            yield Finding(CHECK, "warn", f"rule {name}", words, how_to_confirm(name))
        last = authorities_of(rule)[-1]
        left_s, life_s = last.not_after_s - now_s, last.not_after_s - last.not_before_s
        if left_s < min(CERTIFICATE_WARN_S, life_s / 3):
            verb = "expires" if left_s > 0 else "expired"
            yield Finding(
                CHECK, "warn" if left_s > 0 else "bad", f"rule {name}",
                f"its last authority, {last.subject}, {verb} on {date(last.not_after_s)}",
                "From then on its holders are refused. Get the issuer's new bundle, and run "
                f"`trex cert trust {name} --ca FILE`.",
            )  # fmt: skip
    for voter, status in statuses.items():
        if rules.rules and not status.has_rules:
            yield Finding(
                CHECK, "warn", f"voter {voter}",
                f"it runs {status.version}, which refuses the certificates of other authorities",
                "While it leads, their holders cannot write. Upgrade this voter.",
            )  # fmt: skip
