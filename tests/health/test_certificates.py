"""What the doctor, the dashboard and ``trex status`` say of the certificates of other programs."""

from __future__ import annotations

import pytest

from tests.health.evidence import NOW_MS, VOTERS, evidence, replies, said, tip, view
from tests.health.scripted import DAY_S, NOW_S, Cluster
from trex_paxos.core.wire.messages import EndingCertificate, ListenerReport
from trex_paxos.dashboard.state import judgement
from trex_paxos.health.show import doctor

SOON_S = NOW_MS // 1000 + 20 * DAY_S + 3600
LATE_S = SOON_S + 300 * DAY_S
MAILER = EndingCertificate("client", "mailer", SOON_S)


def heard(*ending, reports=()):
    return view({each: tip(each, ending_certificates=ending) for each in VOTERS}, reports=reports)


def test_the_dashboard_names_the_client_and_the_cluster_stays_healthy():
    found = judgement.verdict(heard(MAILER))
    assert (found.state, found.level) == ("healthy", "warn")
    assert found.words.startswith("warning: client mailer: certificate ends in 20 d. ")


def test_the_doctor_names_each_certificate_once_and_the_first_first():
    backup = EndingCertificate("client", "backup", SOON_S + 1, unused_s=1800)
    answers = replies(ending_certificates=(backup, MAILER))
    lines, code = said(evidence(view=heard(MAILER), replies=answers), "certificates")
    assert [each.subject for each in lines] == ["client mailer", "client backup"]
    assert lines[1].words.endswith("ends in 20 d, last used 30 min ago")
    assert "`trex cert renew backup`" in lines[1].advice and code == doctor.WRONG


@pytest.mark.parametrize(
    ("ending", "listener_until_s", "words"),
    [
        ((), LATE_S, "No client or listener that the voters have seen"),
        (None, LATE_S, "Clients' certificates are not checked"),
    ],
)
def test_the_doctor_says_which_certificates_it_does_not_know(ending, listener_until_s, words):
    report = ListenerReport(
        "web",
        1,
        900,
        900,
        900,
        0,
        True,
        0,
        0,
        0,
        0,
        50,
        "1.0",
        certificate_until_s=listener_until_s,
    )
    found = evidence(
        view=heard(reports=[report]),
        replies=replies(ending_certificates=ending),
        certificate_until_s=LATE_S,
    )
    (line,), _ = said(found, "certificates")
    assert line.level == "ok" and words in line.words


def test_a_name_stays_text_in_the_terminal_and_in_the_advised_command():
    ending = (EndingCertificate("client", "a\x1b[2J $(b) {0}", NOW_S - 3 * DAY_S),)
    words = Cluster(changes={2: {"ending_certificates": ending}}).said
    assert r"Client a\x1b[2J $(b) {0} has a certificate that ended 3" in words
    assert r"`trex cert renew 'a\x1b[2J $(b) {0}'`" in words


@pytest.mark.parametrize("is_due", [False, True])
def test_all_tools_take_the_word_of_a_voter_with_a_short_certificate(is_due):
    short = {"certificate_until_s": NOW_MS // 1000 + DAY_S, "is_certificate_due": is_due}
    seen = view({each: tip(each, **short) for each in VOTERS})
    lines, _ = said(evidence(view=seen, replies=replies(**short), **short), "certificates")
    assert [each.level for each in lines] == (["warn"] * (len(VOTERS) + 1) if is_due else ["ok"])
    assert ("certificate ends" in judgement.verdict(seen).words) == is_due
    words = Cluster(changes={2: short | {"certificate_until_s": NOW_S + DAY_S}}).said
    assert ("Voter 2 has a certificate that ends" in words) == is_due


def test_the_advice_for_another_authority_is_not_to_renew_here():
    ending = (EndingCertificate("client", "fleet:web1", NOW_S + 60, is_outside=True),)
    words = Cluster(changes={2: {"ending_certificates": ending}}).said
    assert "Another authority issues it" in words and "trex cert renew" not in words
