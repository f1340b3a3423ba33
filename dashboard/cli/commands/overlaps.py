"""Lets ``trex cert trust`` warn about listeners whose ``--client-ca`` option may bypass a trust
rule.

A trust rule sets the permissions of certificates from an external CA. But if a listener runs with
``--client-ca`` and without ``--users``, every client that ``--client-ca`` admits gets all the
permissions of the listener's own write credentials. If both cover the same CA, the listener may
allow more than the rule does, or keep admitting clients after the rule has been removed.
"""

from __future__ import annotations

from typing import Final

import anyio

from trex_paxos.core.stream.listener_faults import OVERRIDE_ADVICE, OVERRIDE_WORDS
from trex_paxos.core.wire.messages import ListenerReport
from trex_paxos.dashboard.health.finding import NAMES_SHOWN
from trex_paxos.dashboard.health.gather.listener_survey import Survey
from trex_paxos.voters.driver.driver import Driver

REPORTED_S: Final = 5.0
"""How long the command waits until such listeners have compared their files with a new rule."""
LOOK_S: Final = 0.5


async def warnings_after_change(driver: Driver, slot: int) -> list[str]:
    """The warnings about listeners that may override the rules as of ``slot``."""

    def is_late(report: ListenerReport) -> bool:
        return not report.overrides_rule and (report.applied < slot or not report.ready)

    reports = await _with_client_ca(driver)
    with anyio.move_on_after(REPORTED_S):
        while any(map(is_late, reports)):
            await anyio.sleep(LOOK_S)
            reports = await _with_client_ca(driver)
    overriding = [each for each in reports if each.overrides_rule]
    late = [each for each in reports if is_late(each)]
    unknown = (
        "has --client-ca without --users, and has not yet reported whether that overrides the "
        "rule. `trex doctor` will show it."
    )
    return _warning(overriding, f"{OVERRIDE_WORDS}. {OVERRIDE_ADVICE}") + _warning(late, unknown)


async def warnings_after_removal(driver: Driver) -> list[str]:
    """The warning about listeners that may still admit the holders of a removed rule."""
    words = (
        "has --client-ca without --users. If that file covers the certificates that the rule "
        "accepted, they still have all the permissions of the listener's write credentials. In "
        "that case, restart it without that option, or add --users."
    )
    return _warning(await _with_client_ca(driver), words)


async def running_listeners(driver: Driver) -> list[ListenerReport]:
    """The newest report of each listener that is not silent."""
    survey = Survey(driver)
    await survey.look()
    return [each.report for each in survey.census.listeners() if not each.is_silent]


async def _with_client_ca(driver: Driver) -> list[ListenerReport]:
    return [each for each in await running_listeners(driver) if each.overrides_rule is not None]


def _warning(reports: list[ListenerReport], words: str) -> list[str]:
    lines = [f"Warning: the listener {each.name!r} {words}" for each in reports[:NAMES_SHOWN]]
    if len(reports) > NAMES_SHOWN:
        lines.append(f"The same applies to {len(reports) - NAMES_SHOWN:,} more.")
    return lines
