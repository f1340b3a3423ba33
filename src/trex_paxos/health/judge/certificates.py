"""Health rules for certificates: expiry, revocation, and trust in external CAs."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from trex_paxos.client.machines import has_own_machine
from trex_paxos.core.access import REVOKED_KEY
from trex_paxos.core.access.hiding import Hiding, hidings
from trex_paxos.core.access.issuers import Authority, authority_id, authority_of, is_root, valid_at
from trex_paxos.core.access.outside import OutsideRules, Rule
from trex_paxos.core.access.pruning import SERIALS_IN_FILE_MAX, SERIALS_IN_KEY_MAX, is_filling
from trex_paxos.core.errors import quoted
from trex_paxos.core.monitoring.alarms import one_line
from trex_paxos.core.monitoring.certificates import (
    CERTIFICATE_WARN_S,
    first_to_end,
    is_reported_due,
    of_listener,
)
from trex_paxos.core.wire.messages import EndingCertificate
from trex_paxos.health import fmt
from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.evidence.majority import RENEW
from trex_paxos.health.finding import Finding, subject_has, unchecked, well
from trex_paxos.health.fmt import age, plural
from trex_paxos.runtime.identity.credentials import date

CHECK: Final = "certificates"
NAME_BYTES_MAX: Final = 512
NEW_ROOT_S: Final = 30 * 86_400
"""After this time, a root that only some rules have is taken as intended."""
UNUSED_S_MIN: Final = 60
"""If a certificate has been unused for this long, the text says when it was last used."""
_COPY: Final = "A running process picks up the new files automatically."
_ADVICE: Final = {
    "client": (
        "Run `trex cert renew {name}` on the machine that has the `authority` directory, and copy "
        f"the credentials to every program that has this name. {_COPY}"
    ),
    "listener": (
        "Run the `trex cert renew` command shown by `listener.certificate.ends` in the listener's "
        f"log, and copy the folder to that machine. {_COPY}"
    ),
    "port": (
        "Replace the file shown by `port.certificate.ends` or `port.certificate.invalid` in the "
        "listener's log. The new file is used without a restart."
    ),
    "caller": (
        "Run `trex cert renew {name}`, or, if a CA in --client-ca issued the certificate, renew "
        "it there. The client must then connect with the new one."
    ),
    "authority": (
        "Machines still have it in their certificate chain, and are rejected once it has expired. "
        "Renew or replace it at the issuer. If a rule has it (`trex cert rules`), first add the "
        "new one there."
    ),
}
_OUTSIDE_ADVICE: Final = (
    "Another authority issues it. Check the program that renews it on that machine. The event "
    "`{kind}.certificate.ends` in the log there names the files, and says if the cause is an "
    "intermediate, or a renewed certificate that is refused. If the renewed certificate comes "
    "from a new authority, add it to the rule: `trex cert trust RULE --ca FILE`."
)
_WHERE: Final = {"port": ", at its HTTP or etcd port", "caller": ", at a listener's port"}


def end_in_words(left_s: int) -> str:
    """When a certificate with ``left_s`` seconds left ends: "ends in 3 d", "ended 5 min ago"."""
    span = fmt.age(abs(left_s) * 1_000)
    return f"ends in {span}" if left_s > 0 else f"ended {span} ago"


def _of_holder(ending: EndingCertificate, now_ms: int) -> Finding:
    """The finding for the certificate ``ending``.

    The certificate's name comes from a user, and is made safe for a terminal.
    """
    name = one_line(ending.name, NAME_BYTES_MAX)
    holder = "listener" if ending.kind == "port" else one_line(ending.kind, NAME_BYTES_MAX)
    ends = end_in_words(ending.until_s - now_ms // 1_000)
    text = f"has a certificate that {ends}{_WHERE.get(ending.kind, '')}"
    if ending.unused_s >= UNUSED_S_MIN:
        text += f", last used {fmt.age(ending.unused_s * 1_000)} ago"
    template = _OUTSIDE_ADVICE if ending.is_outside else _ADVICE.get(ending.kind, "")
    advice = template.format(name=quoted(name), kind=holder)
    found = _due(f"{holder} {name}", ending.until_s - now_ms // 1_000, advice)
    return msgspec.structs.replace(found, words=text)


def _due(subject: str, left_s: int, advice: str) -> Finding:
    """The finding for a certificate that is due for renewal, and valid for ``left_s`` more seconds
    (0 or less: it has expired)."""
    ends = end_in_words(left_s)
    words = f"{subject_has(subject)} a certificate that {ends}"
    if left_s <= 0:
        return Finding(
            "certificates",
            "bad",
            subject,
            words,
            advice,
            Code.CERTIFICATE_ENDED,
            "certificate ended",
        )
    return Finding(
        "certificates", "warn", subject, words, advice, Code.CERTIFICATE_ENDS, f"certificate {ends}"
    )


def own_ends(evidence: Evidence) -> Iterator[Finding]:
    """Warn if the tool's certificate or a voter's is due for renewal."""
    now_s = evidence.view.now_ms // 1_000
    if is_reported_due(evidence.certificate_until_s, evidence.is_certificate_due, now_s):
        left_s = evidence.certificate_until_s - now_s
        yield _due("here", left_s, evidence.how_to_renew)
    for voter, report in evidence.reports.items():
        # The certificate must be valid by both clocks, so the later clock decides.
        later_s = max(now_s, report.time_ms // 1_000)
        if is_reported_due(report.certificate_until_s, report.is_certificate_due, later_s):
            advice = evidence.known_causes.clue_to_expiry(voter) + RENEW
            yield _due(f"voter {voter}", report.certificate_until_s - later_s, advice)
    ends_s = [each.certificate_until_s for each in evidence.reports.values()]
    soonest_s = min(filter(None, (*ends_s, evidence.certificate_until_s)), default=None)
    if soonest_s is None:
        yield well("certificates", "cluster", "no voter said when its certificate ends")
    else:
        left_s = soonest_s - now_s
        span = plural(left_s // 86400, "day") if left_s >= 86400 else age(max(0, left_s) * 1_000)
        words = f"valid for {span} at the voters and here. {_other_certificates(evidence)}"
        yield well("certificates", "cluster", words)


def _other_certificates(evidence: Evidence) -> str:
    """What is known of clients' and listeners' certificates, if none is reported as expiring."""
    statuses = evidence.statuses.values()
    if not statuses or any(each.ending_certificates is None for each in statuses):
        return (
            "Clients' certificates are not checked: that needs an answer from the voters, and a "
            "certificate that may read everything"
        )
    return (
        "No client or listener that the voters have seen has a certificate that is due for renewal"
    )


def other_ends(evidence: Evidence) -> Iterator[Finding]:
    """Name the certificates of clients and listeners that expire first."""
    now_ms = evidence.view.now_ms
    # A heartbeat names only the first certificate, and shortens its name.
    reports = {**evidence.reports, **evidence.statuses}.values()
    ending = [each for report in reports for each in report.ending_certificates or ()]
    for listener in evidence.listeners:
        ending += of_listener(listener, now_ms)
    for each in first_to_end(ending):
        yield _of_holder(each, now_ms)


def revocations(evidence: Evidence) -> Iterator[Finding]:
    """Warn if a voter lacks a revocation, or if the list of them is damaged or filling up."""
    for voter, missed in evidence.missed_revocations.items():
        yield Finding(
            "certificates", "bad", f"voter {voter}",
            f"it still accepts {plural(len(missed), 'certificate')} that other voters refuse",
            f"`trex cert revoke {min(missed)}` sends the revocation again, or says why it fails.",
            Code.REVOCATION_MISSED, "accepts revoked certificates",
        )  # fmt: skip
    serials = evidence.revoked_serials
    if serials is None:
        put = f"trex config put {REVOKED_KEY}"
        yield Finding(
            "certificates", "bad", "cluster",
            f"has a damaged list of revoked certificates in {REVOKED_KEY}, so each voter or "
            "listener accepts them again after its next start",
            f"In the folder that has the authority, run `{put} --file authority/revoked.json`. If "
            f"that file does not exist, run `{put} '[]'`. Then repeat each revocation that was "
            "made on another machine.",
            Code.REVOCATIONS_DAMAGED, "the list of revocations is damaged",
        )  # fmt: skip
        return
    is_in_file = has_own_machine(evidence.statuses.values())
    most = SERIALS_IN_FILE_MAX if is_in_file else SERIALS_IN_KEY_MAX
    if not is_filling(len(serials), most):
        return
    yield Finding(
        "certificates", "warn", "cluster",
        f"has {len(serials):,} of at most {most:,} revoked certificates on its list",
        "Nothing can be revoked once the list is full. Each revocation removes expired "
        "certificates from the list, if you run it on the machine that has the `authority` "
        "directory and all voters respond. To do that now, repeat one: `trex cert revoke "
        f"{quoted(min(serials))}`. Certificates with fewer --days are removed sooner.",
        Code.MANY_REVOKED, "the list of revocations is filling up",
    )  # fmt: skip


def authorities_of(rule: Rule) -> list[Authority]:
    """The authorities of ``rule``. The last one expires last."""
    return sorted(map(authority_of, rule.authorities))


def hiding_in_words(hiding: Hiding) -> tuple[str, str]:
    """The danger of ``hiding``, and the cure."""
    hidden, by, subject = hiding
    danger = (
        f"the authority {subject!r} of the rule {by!r} may lock out machines that use the rule "
        f"{hidden!r}: TLS stops at that authority, and the bundles do not link it to {hidden!r}"
    )
    cure = (
        f"If machines that use {hidden!r} have {subject!r} in their certificate chain, add it to "
        f"that rule's authorities: `trex cert trust {hidden} --ca FILE`. If not, add its issuers "
        f"up to the root to {by!r}, which then trusts those too."
    )
    return danger, cure


def missing_roots(rules: OutsideRules, now_s: float) -> Iterator[tuple[str, str, str]]:
    """Each rule that seems left out of a change of root, with the danger and the cure. No voter
    would notice that for holders who only listen."""
    roots = {name: _roots_of(rule, now_s) for name, rule in rules.rules.items()}
    for name, own in roots.items():
        for other, theirs in roots.items():
            if not own or not own.keys() < theirs.keys():
                continue
            issued_s, subject = max(theirs[each] for each in theirs.keys() - own.keys())
            is_later = all(own_s < issued_s for own_s, _ in own.values())
            if is_later and now_s - issued_s < NEW_ROOT_S:
                danger = (
                    f"the rule {name!r} lacks the new root {subject!r}, which the rule {other!r} "
                    "has in addition to the same old root"
                )
                cure = (
                    f"If machines that use {name!r} get certificates from the new root, they will "
                    "be rejected. Before that happens, put the rule's authorities and the new "
                    f"root in one file, and run `trex cert trust {name} --ca FILE`."
                )
                yield name, danger, cure
                break


def _roots_of(rule: Rule, now_s: float) -> dict[str, tuple[int, str]]:
    """The time of issue and the subject of each valid root, by an id that a renewal keeps."""
    roots = sorted(map(authority_of, filter(is_root, valid_at(rule.authorities, now_s))))
    return {authority_id(each.der): (each.not_before_s, each.subject) for each in roots}


def how_to_confirm(name: str) -> str:
    """What to do about the rule ``name``, which is off since a restore."""
    return (
        "If you shut out any names after the backup was taken, shut them out again (`trex cert "
        f"shut-out NAME`). Then run `trex cert trust {name} --confirm`."
    )


def authorities(evidence: Evidence) -> Iterator[Finding]:
    """Say what keeps out the holders of certificates of other authorities, now or soon."""
    rules, now_s = evidence.trust.rules, evidence.view.now_ms // 1_000
    if why := evidence.trust.unread:
        words = f"the rules for other authorities were not checked: {why}"
        yield unchecked(CHECK, "cluster", words)
    if rules is None:
        return
    for name, why in rules.unreadable.items():
        yield Finding(
            CHECK, "warn", f"rule {name}", f"it cannot be read, so it admits nobody: {why}",
            f"Make it again with `trex cert trust`, or run `trex cert trust {quoted(name)} "
            "--remove`.",
            Code.RULE_UNREADABLE, "unreadable",
        )  # fmt: skip
    for name, rule in rules.rules.items():
        if not rules.is_on(rule):
            words = "it is off since a restore, so machines that use it are rejected"
            yield Finding(
                CHECK, "warn", f"rule {name}", words, how_to_confirm(name), Code.RULE_OFF, "off"
            )
        last = authorities_of(rule)[-1]
        left_s, life_s = last.not_after_s - now_s, last.not_after_s - last.not_before_s
        if left_s < min(CERTIFICATE_WARN_S, life_s / 3):
            verb = "expires" if left_s > 0 else "expired"
            yield Finding(
                CHECK, "warn" if left_s > 0 else "bad", f"rule {name}",
                f"its last authority, {last.subject}, {verb} on {date(last.not_after_s)}",
                "After that date, machines that use this rule are rejected. Get the issuer's new "
                f"bundle, and run `trex cert trust {name} --ca FILE`.",
                Code.AUTHORITY_ENDS, f"authority {verb}",
            )  # fmt: skip
    for hiding in hidings(rules, now_s):
        yield Finding(
            CHECK, "warn", f"rule {hiding.hidden}", *hiding_in_words(hiding),
            Code.AUTHORITY_HIDDEN, "may be hidden by another rule",
        )  # fmt: skip
    for name, danger, cure in missing_roots(rules, now_s):
        yield Finding(
            CHECK, "warn", f"rule {name}", danger, cure, Code.ROOT_MISSING, "lacks a new root"
        )


def shut_out(evidence: Evidence) -> Iterator[Finding]:
    """Warn of the members of a name that is shut out: a shut-out undoes none of its writes."""
    for name, members in evidence.trust.left_behind.items():
        if members:
            words = f"the name is shut out, but members such as {members[0]!r} may get requests"
            advice = f"Remove the members that `trex cert shut-out {quoted(name)}` lists."
            yield Finding(
                CHECK,
                "warn",
                name,
                words,
                advice,
                Code.MEMBERS_LEFT_BEHIND,
                "shut out, but has members",
            )
