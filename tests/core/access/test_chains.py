"""Which authorities vouch for a chain that TLS has verified, and until when."""

from __future__ import annotations

import pytest
from cryptography import x509

from tests.helpers.outside import CLIENTS, DAY_S, SERVERS, Made, authority, new_key
from trex_paxos.core.access.chains import ChainLink, is_signed_by, vouched_until_s

ROOT = authority("root")
MIDDLE = authority("middle", ROOT)
LEAF = MIDDLE.issue("web-1.example.com")
ONLY_SHOP = x509.NameConstraints([x509.DNSName("shop.example.com")], None)


def until_s(chain, *trusted: Made) -> float:
    return vouched_until_s(chain, frozenset(each.der for each in trusted))


@pytest.mark.parametrize("kind", ["rsa", "ecdsa", "ed25519"])
def test_only_the_key_proves_who_has_signed(kind):
    real, namesake = authority("root", key=new_key(kind)), authority("root")
    issued = real.issue().der
    assert is_signed_by(issued, [namesake.der, b"damaged", real.der])
    assert not is_signed_by(issued, [namesake.der])
    assert not is_signed_by(issued, [])
    assert not is_signed_by(b"damaged", [real.der])


def test_any_link_of_the_chain_may_be_the_trusted_one():
    for trusted in (ROOT, MIDDLE, LEAF):
        assert until_s(LEAF.chain, trusted) == LEAF.not_after_s


def test_a_namesake_or_a_sibling_vouches_for_nothing():
    for other in (authority("root"), authority("middle", ROOT), authority("other", ROOT)):
        assert until_s(LEAF.chain, other) == 0
    assert until_s(LEAF.chain) == 0
    assert until_s((), ROOT) == 0
    assert vouched_until_s(LEAF.chain, frozenset([b"damaged"])) == 0


def test_a_root_vouches_although_tls_has_stopped_below_it():
    assert until_s(LEAF.chain[:2], ROOT) == LEAF.not_after_s
    assert until_s(LEAF.chain[:1], MIDDLE) == LEAF.not_after_s
    assert until_s(LEAF.chain[:2], authority("root")) == 0


@pytest.mark.parametrize("first_to_end", range(3))
def test_the_first_link_that_expires_ends_the_chain(first_to_end):
    left_s = [100 if number == first_to_end else DAY_S for number in range(3)]
    root = authority("root", left_s=left_s[2])
    leaf = authority("middle", root, left_s=left_s[1]).issue(left_s=left_s[0])
    assert until_s(leaf.chain, root) == leaf.chain[first_to_end].not_after_s
    assert until_s(leaf.chain[:2], root) == leaf.chain[first_to_end].not_after_s


def test_an_authority_that_was_renewed_with_its_key_takes_over():
    old = authority("middle", ROOT, left_s=100)
    renewed = authority("middle", ROOT, key=old.key, left_s=1000)
    chain = old.issue().chain
    assert until_s(chain, old) == old.not_after_s
    assert until_s(chain, renewed) == until_s(chain, old, renewed) == renewed.not_after_s
    assert until_s(chain, authority("another name", ROOT, key=old.key)) == 0


def test_a_renewed_authority_with_a_limit_that_tls_has_not_checked_does_not_take_over():
    limited = authority("middle", ROOT, key=MIDDLE.key, more=[ONLY_SHOP])
    assert until_s(LEAF.chain, limited) == 0
    leaf = limited.issue("a.shop.example.com")
    again = authority("middle", ROOT, key=MIDDLE.key, more=[ONLY_SHOP])
    assert until_s(leaf.chain, again) == leaf.not_after_s


def test_an_authority_with_an_unreadable_extension_does_not_take_over():
    damaged = x509.UnrecognizedExtension(x509.ExtensionOID.NAME_CONSTRAINTS, b"damaged")
    assert until_s(LEAF.chain, authority("middle", ROOT, key=MIDDLE.key, more=[damaged])) == 0
    assert until_s((LEAF.chain[0], ChainLink(b"damaged", LEAF.not_after_s)), ROOT) == 0


def linked_until_s(policy: Made, trusted: Made = ROOT) -> float:
    """TLS has stopped below ``policy``, which only another rule has."""
    chain = authority("issuing", policy).issue().chain[:2]
    return vouched_until_s(chain, frozenset([trusted.der]), frozenset([policy.der, ROOT.der]))


def test_another_rules_authority_is_a_link_and_vouches_for_nothing():
    policy = authority("policy", ROOT, left_s=100, path_length=1, uses=[CLIENTS])
    assert linked_until_s(policy) == policy.not_after_s
    assert linked_until_s(policy, authority("root")) == 0


def test_no_limit_of_a_link_is_passed_over():
    unknown = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.2.3.4"), b"")
    only_signatures = x509.KeyUsage(True, *[False] * 8)
    for limit in (
        {"path_length": 0},
        {"uses": [SERVERS]},
        {"more": [ONLY_SHOP]},
        {"more": [only_signatures]},
        {"critical": [unknown]},
    ):
        assert linked_until_s(authority("policy", ROOT, **limit)) == 0, limit
    assert linked_until_s(Made("no authority", ROOT)) == 0
    assert linked_until_s(authority("policy", ROOT, more=[unknown])) > 0
    short = authority("short", path_length=1)
    assert linked_until_s(authority("policy", short), short) == 0
