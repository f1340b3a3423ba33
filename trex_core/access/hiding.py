"""Detects when the certificate authority (CA) of one trust rule could lock out the clients of
another rule.

All rules share one TLS trust store, and TLS stops verifying a chain at the first CA that it finds
there. Suppose that one rule trusts a root, and another rule trusts an intermediate two levels below
that root. TLS then stops at the intermediate, and nothing shows that the chain also leads to the
root. The code says that the second rule *hides* the first.
"""

from __future__ import annotations

import math
from collections.abc import Container, Iterator
from contextlib import suppress
from typing import NamedTuple

from cryptography import x509

from trex_paxos.core.access.chains import UNREADABLE, ChainLink, has_same_key, vouched_until_s
from trex_paxos.core.access.issuers import authority_id, authority_of, issuers_of, valid_at
from trex_paxos.core.access.outside import OutsideRules


class Hiding(NamedTuple):
    """The authority ``subject`` of the rule ``by`` may lock out holders of the rule ``hidden``."""

    hidden: str
    by: str
    subject: str


def hidings(rules: OutsideRules, now_s: float) -> list[Hiding]:
    """All cases that the bundles cannot rule out at ``now_s``."""
    known = valid_at(rules.authorities, now_s)
    found = {
        Hiding(hidden, by, authority_of(authority).subject)
        for by, rule in rules.rules.items()
        for authority in rule.authorities & known
        for hidden in _hidden_by(authority, rules, known)
    }
    return sorted(found)


def is_proven(
    hiding: Hiding, rules: OutsideRules, in_use: Container[tuple[str, str]], now_s: float
) -> bool:
    """True if the bundles, or a holder's chain, show that the authority is below the hidden rule's.
    ``in_use`` has the voters' ``Status.issuers_in_use``."""
    known = valid_at(rules.authorities, now_s)
    trusted = rules.rules[hiding.hidden].authorities & known
    return any(
        (hiding.hidden, authority_id(authority)) in in_use
        or any(_is_below(authority, each, known) for each in trusted)
        for authority in rules.rules[hiding.by].authorities & known
        if authority_of(authority).subject == hiding.subject
        and hiding.hidden in _hidden_by(authority, rules, known)
    )


def _hidden_by(authority: bytes, rules: OutsideRules, known: frozenset[bytes]) -> Iterator[str]:
    any_holder = ChainLink(b"", math.inf)
    chain = (any_holder, ChainLink(authority, math.inf))
    for name, rule in rules.rules.items():
        trusted = rule.authorities & known
        may_be_below = any(_may_be_below(authority, each, known) for each in trusted)
        if may_be_below and not vouched_until_s(chain, trusted, known):
            yield name


def _is_below(lower: bytes, upper: bytes, known: frozenset[bytes]) -> bool:
    return any(has_same_key(each.der, upper) for each in issuers_of(lower, known))


def _may_be_below(lower: bytes, upper: bytes, known: frozenset[bytes]) -> bool:
    if _is_below(lower, upper, known):
        return True
    # Two authorities that lead to the same missing issuer are side by side below that one.
    return _missing_issuer(lower, known) not in (None, _missing_issuer(upper, known))


def _missing_issuer(authority: bytes, known: frozenset[bytes]) -> x509.Name | None:
    """The first issuer above ``authority`` that is not ``known``; None if a root is reached."""
    above = issuers_of(authority, known)
    top = x509.load_der_x509_certificate(above[-1].der if above else authority)
    with suppress(*UNREADABLE):
        if top.issuer != top.subject:
            return top.issuer
    return None
