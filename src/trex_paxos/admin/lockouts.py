"""Predicts whether changing a trust rule could lock out working machines or reduce their
permissions.

A trust rule accepts certificates from an external CA. The machines that use those certificates are
the rule's *holders*. The voters report which CAs the holders use, but not the holders' names, so
this module cannot tell which machines a change would affect. It therefore treats any narrowing of a
rule's pattern or permissions as a risk, if the rule has at least one holder.

A machine counts as using a CA until it presents a renewed certificate, its certificate expires, or
no leader has seen it for a day. Listeners present their certificates to the leader every hour.
Clients that connect to a listener's ports never present theirs to the leader, so they are not
counted.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import combinations
from typing import Final

from trex_paxos.admin.trust import may_compete
from trex_paxos.core.access import Grant
from trex_paxos.core.access.chains import has_same_key
from trex_paxos.core.access.issuers import ISSUERS_MAX, authority_id, issuers_of, valid_at
from trex_paxos.core.access.outside import OutsideRules, Rule
from trex_paxos.core.access.outside_certificates import subject_of
from trex_paxos.core.access.patterns import starred_part
from trex_paxos.core.wire.messages import ListenerReport, Status

RETURN_S: Final = 60
"""How long clients may need to return to a voter that has restarted."""
DAY_S: Final = 86_400


def dropped_authorities(old: Rule, new: Rule, now_s: float) -> list[bytes]:
    """The valid authorities of ``old`` that ``new`` lacks, also as a renewed certificate."""
    had, has = valid_at(old.authorities, now_s), valid_at(new.authorities, now_s)
    dropped = [each for each in had - has if not any(has_same_key(each, kept) for kept in has)]
    return sorted(dropped, key=subject_of)


class Usage:
    """What the ``voters`` and ``listeners`` show of the holders of the present ``rules``."""

    def __init__(
        self, rules: OutsideRules, voters: Collection[Status], listeners: Collection[ListenerReport]
    ) -> None:
        self._rules = rules
        self._voters = voters
        self._listeners = listeners

    def dangers(self, name: str, after: OutsideRules, now_s: float) -> Iterator[str]:
        """Why working machines may fail once the rule ``name`` is as in ``after``."""
        old, new = self._rules.rules.get(name), after.rules.get(name)
        if old is not None and self._rules.is_on(old):
            if loss := _loss(old, new):
                yield from self._if_used(name, loss, "Move them to another rule first")
            for authority in dropped_authorities(old, new, now_s) if new else ():
                loss = f"the authority {subject_of(authority)!r}"
                cure = "Keep it in the --ca file until all machines have new certificates"
                yield from self._if_used(name, loss, cure, authority)
        for first, later in sorted(_competing(after) - _competing(self._rules)):
            had, has = self._rules.rules.get(later), after.rules[first]
            if had and (right := _lost_right(_any_grant(had), _any_grant(has))):
                loss = f"{right} (the rule {first!r} would decide first)"
                yield from self._if_used(
                    later, loss, "Change the two patterns so that they match different names"
                )

    def _if_used(self, name: str, loss: str, cure: str, authority: bytes = b"") -> Iterator[str]:
        in_use = self._authorities_in_use(name)
        if in_use and (not authority or authority_id(authority) in in_use):
            yield f"machines that use the rule {name!r} may lose {loss}. {cure}."
        elif why := self._why_unknown(name, is_seen=bool(in_use)):
            yield (
                f"it is not known whether machines that use the rule {name!r} need {loss}, "
                f"because {why}. Check with the certificates' issuer."
            )

    def _authorities_in_use(self, name: str) -> set[str]:
        seen = {each for voter in self._voters for of, each in voter.issuers_in_use if of == name}
        # A holder's chain ends at the first authority that any rule has.
        known = self._rules.authorities
        ends = [each for each in known if authority_id(each) in seen]
        return seen | {authority_id(above.der) for end in ends for above in issuers_of(end, known)}

    def _why_unknown(self, name: str, *, is_seen: bool) -> str:
        """Why the rule may have holders whom no voter reports; "" if nothing points to that."""
        for voter in self._voters:
            if len(voter.issuers_in_use) >= ISSUERS_MAX:
                return f"voter {voter.voter} does not report all authorities in use"
            if not is_seen and voter.boot > 1 and voter.uptime_s < RETURN_S:
                return f"voter {voter.voter} has restarted in the last minute"
        if is_seen:
            return ""
        follows = _any_grant(self._rules.rules[name]).has_stream
        remembered_s = min(DAY_S, *(voter.uptime_s for voter in self._voters))
        for each in self._listeners:
            if each.port_certificate_until_s:
                return f"no voter sees who calls the port of the listener {each.name!r}"
            if follows and each.is_certificate_outside and each.uptime_s > remembered_s:
                return f"the voters may not have seen the certificate of the listener {each.name!r}"
        return ""


def _competing(rules: OutsideRules) -> set[tuple[str, str]]:
    """Each two rules that may fit one certificate, in the order in which they decide."""
    pairs = combinations(rules.rules, 2)
    return {(a, b) for a, b in pairs if may_compete(rules.rules[a], rules.rules[b])}


def _any_grant(rule: Rule, part: str = "*") -> Grant:
    return rule.grant("rule", "name", part)


def _loss(old: Rule, new: Rule | None) -> str:
    """What holders of ``old`` may lose under ``new``, apart from authorities; "" if nothing."""
    if new is None:
        return "their access"
    part = starred_part(new.match, old.match)
    if part is None or new.by_common_name != old.by_common_name:
        return f"the pattern {old.match}"
    return _lost_right(_any_grant(old), _any_grant(new, part))


def _lost_right(had: Grant, has: Grant) -> str:
    if had.has_stream and not has.has_stream:
        return "the stream"
    if had.role == "writer" and not (has.role == "writer" and _covers(has.prefixes, had.prefixes)):
        return "a right to write"
    return "" if _covers(has.readable or (), had.readable or ()) else "a right to read"


def _covers(new: tuple[str, ...], old: tuple[str, ...]) -> bool:
    """True if the ``new`` prefixes allow all that the ``old`` ones do. No prefix is no limit."""
    return not new or all(prefix.startswith(new) for prefix in old or ("",))
