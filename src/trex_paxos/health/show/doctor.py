"""The output of ``trex doctor``: a checklist with advice, a verdict and an exit code."""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Final

import msgspec

from trex_paxos.health import fmt
from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.evidence.majority import Health
from trex_paxos.health.finding import LEVELS, SIGNS, Finding, Level, well
from trex_paxos.health.fmt import plural
from trex_paxos.health.judge.ring_causes import condensed
from trex_paxos.health.judge.rules import apply_rules
from trex_paxos.health.judge.verdict import noteworthy, sum_up

if TYPE_CHECKING:
    from rich.text import Text

ALL_WELL: Final = 0
"""Exit code: nothing is wrong. There may be notes."""
WRONG: Final = 1
"""Exit code: something is "warn" or "bad"."""
NO_LEADER: Final = 4
"""Exit code: no leader is known."""


HEADINGS: Final = (
    "voters", "archives", "stream key", "multicast stream", "multicast repair", "receive buffer",
    "quorum", "leader", "elections", "lag of voters", "replicas", "service", "leases", "load",
    "disk room", "disk speed", "snapshots", "etcd", "listeners", "rings", "members", "partitions",
    "versions", "certificates", "clock", "this machine",
)  # fmt: skip
"""The order of the output. Other headings come last."""
JSON_KEYS: Final = ("check", "level", "subject", "words", "advice")
"""The fields of a finding that ``trex doctor --json`` prints."""


class Diagnosis(msgspec.Struct, frozen=True):
    """The doctor's result: its findings in the fixed order of the checks, with the verdict last,
    and the exit code."""

    findings: tuple[Finding, ...]
    exit_code: int

    def as_json(self) -> list[dict[str, object]]:
        """One JSON object for each finding."""
        return [{key: getattr(each, key) for key in JSON_KEYS} for each in self.findings]


def examine(evidence: Evidence) -> Diagnosis:
    """The findings by their headings. A line that all is well gives way to any other line."""
    judged, found = evidence.health, apply_rules(evidence)
    cluster = f"cluster {evidence.view.cluster}, {plural(len(judged.voters), 'voter')}"
    checks = [well("cluster file", "here", f"{evidence.source}: {cluster}")]
    by_check: dict[str, list[Finding]] = {heading: [] for heading in HEADINGS}
    for each in found:
        by_check.setdefault(each.check, []).append(each)
    for lines_of in by_check.values():
        checks += [each for each in lines_of if each.level != "ok"] or lines_of
    last, code = _verdict(judged, condensed(found, evidence), checks)
    return Diagnosis((*checks, last), code)


def no_cluster(words: str, check: str = "cluster file") -> Diagnosis:
    """The diagnosis if the cluster file or the credentials cannot be read. ``words`` is the reason,
    and ``check`` is the name of the check that failed."""
    verdict = f"nothing can be checked: see {check}"
    return Diagnosis(
        (
            Finding(check, "bad", "here", words, "", Code.UNREADABLE),
            Finding("verdict", "bad", "here", verdict, "", Code.VERDICT),
        ),
        WRONG,
    )


def _worst(checks: Iterable[Finding]) -> Level:
    return max((each.level for each in checks), key=LEVELS.index, default="ok")


def _verdict(judged: Health, found: list[Finding], checks: list[Finding]) -> tuple[Finding, int]:
    """The doctor's last line and exit code. The line has the dashboard's verdict, the
    names of the ``checks`` that found problems, and which voter may be stopped."""
    faults = [each for each in checks if each.level in ("warn", "bad")]
    seen = sum_up(judged, noteworthy(found))
    level, words = max(_worst(checks), seen.level, key=LEVELS.index), seen.words
    if faults:
        words += f". Problems above: {', '.join(dict.fromkeys(each.check for each in faults))}"
    code = NO_LEADER
    if judged.leader:
        code = WRONG if level in ("warn", "bad") else ALL_WELL
    advice = "" if any(each.code == Code.TWO_CLUSTERS for each in faults) else judged.advice
    return Finding("verdict", level, "cluster", words, advice, Code.VERDICT), code


_STYLES: Final[Mapping[Level, str]] = {
    "ok": "blue",
    "note": "",
    "warn": "bold yellow",
    "bad": "bold red",
}


def lines(diagnosis: Diagnosis, columns_max: int) -> Iterator[Text]:
    """Render the diagnosis in at most ``columns_max`` columns, with the advice below each
    finding."""
    from rich.text import Text

    names = max(len(each.check) for each in diagnosis.findings)
    indent = " " * (names + 4)
    width = max(40, columns_max - len(indent))
    for each in diagnosis.findings:
        about = "" if each.subject in ("cluster", "here") else f"{each.subject}: "
        first, *more = textwrap.wrap(fmt.visible(f"{about}{each.words}"), width) or [""]
        line = Text()
        line.append(f"{SIGNS[each.level]} ", _STYLES[each.level])
        line.append(f"{each.check:<{names}}  ", "bold")
        line.append(first)
        yield line
        for rest in more:
            yield Text(f"{indent}{rest}")
        for rest in textwrap.wrap(fmt.visible(each.advice), width - 2):
            yield Text(f"{indent}  {rest}", "dim")
