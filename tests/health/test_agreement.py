"""``trex status``, the doctor and the dashboard find the same in the same evidence."""

import inspect
from importlib import import_module
from pkgutil import iter_modules

import pytest

from tests.health.evidence import GIB, NOW_MS, VOTERS, asked, evidence, status, tip, view
from trex_paxos.core.wire.messages import (
    Ballot,
    Divergence,
    EndingCertificate,
    MemberTrouble,
    Overload,
    Waits,
)
from trex_paxos.dashboard.state import judgement
from trex_paxos.health import judge
from trex_paxos.health.judge.rules import RULES
from trex_paxos.health.show import doctor
from trex_paxos.health.show.status_report import status_words

SOON_S = NOW_MS // 1000 + 20 * 86_400 + 3_600
FAULTS = {
    "voter_overloaded": {"overload": Overload(1200, "reads", "reports")},
    "leases_late": {"late_leases": 3},
    "promised_higher": {"promised": Ballot(0, 9, 3)},
    "disk_stalled": {"waits": Waits(sync_ms=60_000)},
    "disk_low": {"free_bytes": 128 << 20},
    "slow_disk": {"fsync_p99_us": 80_000},
    "large_journal": {"journal_bytes": 80 * GIB},
    "voters_differ": {"divergence": Divergence(512, (1,))},
    "archive_down": {"is_archive_down": True},
    "versions": {"version": "0.9"},
    "certificate_ends": {"certificate_until_s": SOON_S},
    "certificate_ended": {"ending_certificates": (EndingCertificate("client", "mail", 3_600),)},
    "members_none_serves": {
        "member_troubles": (MemberTrouble("none_serves", "web", 4, 5, "", ()),)
    },
}


@pytest.mark.parametrize("code", FAULTS)
def test_all_tools_find_the_same_in_what_a_voter_reports(code):
    reported = {voter: FAULTS[code] if voter == 3 else {} for voter in VOTERS}
    over_tcp = asked({voter: status(voter, **each) for voter, each in reported.items()})
    heard = view({voter: tip(voter, **each) for voter, each in reported.items()}, watched_ms=800)

    (found,) = judgement.findings(heard)
    assert found.code == code
    *checklist, _ = doctor.examine(
        evidence(view=heard, replies=over_tcp.replies, here=None)
    ).findings
    assert [each for each in checklist if each.level != "ok"] == [found]
    _, sentence, _ = status_words(over_tcp)
    assert sentence.lower().endswith(f"{found.words}. {found.advice}".lower())


def test_every_rule_is_on_the_list():
    for each in iter_modules(judge.__path__):
        module = import_module(f"{judge.__name__}.{each.name}")
        for name, function in inspect.getmembers(module, inspect.isgeneratorfunction):
            if "evidence" in function.__annotations__ and not name.startswith("_"):
                assert function in RULES
