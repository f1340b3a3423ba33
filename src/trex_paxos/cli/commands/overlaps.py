"""Finds the listeners at which removing a trust rule would give its certificates more permissions.

Up to 0.15.0, a listener could run with ``--client-ca`` and without ``--users``. It gives all the
permissions of its write credentials to each certificate from that file that matches no rule.
"""

from __future__ import annotations

from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.wire.messages import ListenerReport
from trex_paxos.health.finding import NAMES_SHOWN
from trex_paxos.health.gather.listener_survey import Survey


async def danger_of_removal(driver: Driver) -> str:
    """The danger of removing a rule while such listeners run, and its cure; "" if none runs."""
    reports = await running_listeners(driver)
    names = sorted({repr(each.name) for each in reports if each.overrides_rule is not None})
    if not names:
        return ""
    more = f" and {len(names) - NAMES_SHOWN:,} more" if len(names) > NAMES_SHOWN else ""
    return (
        "at an older listener with --client-ca and without --users, a certificate that matches no "
        "rule gets all the permissions of the write credentials. Restart "
        f"{', '.join(names[:NAMES_SHOWN])}{more} with --users, or without --client-ca."
    )


async def running_listeners(driver: Driver) -> list[ListenerReport]:
    """The newest report of each listener that is not silent."""
    survey = Survey(driver)
    await survey.look()
    return [each.report for each in survey.census.listeners() if not each.is_silent]
