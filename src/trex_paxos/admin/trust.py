"""Validates the CA bundles and names that an admin passes to ``trex cert trust`` and
``trex cert shut-out``, and detects trust rules that may match the same certificate.
"""

from __future__ import annotations

import ssl
from collections.abc import Collection
from pathlib import Path
from typing import Final

from trex_paxos.core.access.outside import OutsideRules, Rule, why_no_rule_name
from trex_paxos.core.access.outside_certificates import outside_certificate, subject_of
from trex_paxos.core.access.patterns import SPIFFE, fits, plain_name, why_no_pattern
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.http.authorities import read_bundle
from trex_paxos.runtime.identity.credentials import date

RULES_MAX: Final = 64
BUNDLE_BYTES_MAX: Final = 64 * 1024
SHUT_OUTS_MAX: Final = 10_000


def bundle_in(file: Path, own: Collection[bytes], now_s: float) -> str:
    """The certificates in ``file`` as PEM, without anything else that the file has. ``own`` are the
    certificates of the cluster's authority, as DER. Raises :class:`ConfigError` if no rule should
    trust this bundle."""
    found = sorted(read_bundle(file, "--ca"))
    bundle = "".join(map(ssl.DER_cert_to_PEM_cert, found))
    try:
        if len(bundle) > BUNDLE_BYTES_MAX:
            raise ConfigError(
                f"its certificates have {len(bundle):,} bytes, and a rule takes at most "
                f"{BUNDLE_BYTES_MAX:,}. Include only the CAs that issue your machines' "
                "certificates"
            )
        last_s = max(_checked_until_s(each, own) for each in found)
        if last_s <= now_s:
            raise ConfigError(
                f"all its authorities have expired, the last on {date(last_s)}. Get the current "
                "bundle from the issuer"
            )
    except ConfigError as error:
        raise ConfigError(f"--ca {file}: {error}") from error
    return bundle


def _checked_until_s(der: bytes, own: Collection[bytes]) -> int:
    """When the authority ``der`` expires. Raises :class:`ConfigError` if it fits in no bundle."""
    certificate = outside_certificate(der)
    subject = subject_of(der)
    if der in own:
        raise ConfigError(
            "it has the cluster's own authority, whose certificates need no rule. Include only "
            "the external CA's certificates"
        )
    if subject in map(subject_of, own):
        raise ConfigError(
            f"{subject!r} is also the name of the cluster's own authority, so TLS could confuse "
            "the two. Use a CA with a different name"
        )
    if not certificate.is_authority:
        raise ConfigError(
            f"the certificate {subject!r} is not a CA certificate (it lacks CA:TRUE). Include "
            "only the certificates of its issuers"
        )
    return certificate.not_after_s


def may_compete(one: Rule, other: Rule) -> bool:
    """True if an ordinary certificate may fit both rules."""
    if _kind(one) != _kind(other):  # a certificate often has a name of each kind
        return not one.authorities.isdisjoint(other.authorities)
    separator = "/" if one.match.startswith(SPIFFE) else "."
    ours, theirs = one.match.split(separator), other.match.split(separator)
    if len(ours) != len(theirs):
        return False
    return all(a == b or "*" in (a, b) for a, b in zip(ours, theirs, strict=True))


def _kind(rule: Rule) -> tuple[bool, bool]:
    return rule.by_common_name, rule.match.startswith(SPIFFE)


def name_in(given: str) -> str:
    """The certificate's name in ``given``, which may be the ``RULE/NAME`` of the history."""
    rule, slash, name = given.partition("/")
    return plain_name(name if slash and not why_no_rule_name(rule) else given)


def why_no_holder(name: str, rules: OutsideRules, *, force: bool) -> str:
    """Why shutting out ``name`` would stop nobody; "" if a certificate may have that name.
    With ``force``, the name need not fit a rule."""
    if any(fits(rule.match, name) for rule in rules.rules.values()):
        return ""
    if "~" in name:
        return (
            f"the history has shortened the name {name!r}. Pass the full name from the certificate"
        )
    if "*" in name:
        return (
            "NAME must be one whole name, without *. To reject all certificates that a rule "
            "accepts, run `trex cert trust RULE --remove`"
        )
    if force and name and name.isprintable():
        return ""
    forced = "If a listener accepts this name through --client-ca, add --force"
    if rules.rules:
        patterns = ", ".join(f"{rule.match} ({each})" for each, rule in rules.rules.items())
        return (
            f"the name {name!r} fits no rule. Pass the certificate's full name, which must match "
            f"one of: {patterns}. {forced}. For a certificate of the cluster, use `trex cert "
            "revoke`"
        )
    if why_no_pattern(name):
        return f"{name!r} is neither a host name nor a SPIFFE URI. {forced}"
    return ""
