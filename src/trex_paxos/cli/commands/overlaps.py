"""Lets ``trex cert trust --remove --force`` warn about listeners that may admit a rule's holders.

If a listener runs with ``--client-ca`` and without ``--users``, every client that ``--client-ca``
admits, and that no trust rule limits, gets all the permissions of the listener's write credentials.
"""

from __future__ import annotations

from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.wire.messages import ListenerReport
from trex_paxos.health.finding import NAMES_SHOWN
from trex_paxos.health.gather.listener_survey import Survey


async def warnings_after_removal(driver: Driver) -> list[str]:
    """The warning about listeners that may still admit the holders of a deleted rule."""
    words = (
        "has --client-ca without --users. If that file covers the certificates that the rule "
        "accepted, they have all the permissions of the listener's write credentials without the "
        "rule. In that case, restart it without that option, or add --users."
    )
    reports = [each for each in await running_listeners(driver) if each.overrides_rule is not None]
    lines = [f"Warning: the listener {each.name!r} {words}" for each in reports[:NAMES_SHOWN]]
    if len(reports) > NAMES_SHOWN:
        lines.append(f"The same applies to {len(reports) - NAMES_SHOWN:,} more.")
    return lines


async def running_listeners(driver: Driver) -> list[ListenerReport]:
    """The newest report of each listener that is not silent."""
    survey = Survey(driver)
    await survey.look()
    return [each.report for each in survey.census.listeners() if not each.is_silent]
