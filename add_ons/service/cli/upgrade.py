"""``trex upgrade raise`` for the groups of a sharded service: all are raised, or none."""

from __future__ import annotations

from trex_paxos.cli.commands.upgrade import judge_levels
from trex_paxos.cli.common import REFUSED, Call, end
from trex_paxos.client import Client
from trex_paxos.client.driver.driver import grant_held_by
from trex_paxos.service.cli.groups import GroupResults


def check_groups(call: Call, level: int | None) -> None:
    """Exit unless all groups of a sharded service can be raised to the same feature level and
    service level. ``level`` is the feature level that the user has asked for.
    """
    goals: dict[str, str] = {}

    async def check(client: Client, one: Call) -> None:
        goals[str(one.config)] = await _goal(client, one, level)

    checks = GroupResults(call)
    checks.run(lambda one: one.run(lambda client: check(client, one)), headings=False)
    if checks.failed:
        checks.finish(". No group was raised")
    if len(set(goals.values())) > 1:
        each = "; ".join(f"{name} to {goal}" for name, goal in goals.items())
        end(
            REFUSED,
            f"No group was raised, because they would differ: {each}. Upgrade all first",
        )


async def _goal(client: Client, call: Call, level: int | None) -> str:
    """A text that names the levels to which ``trex upgrade raise`` would raise one group of a
    sharded service. Exits if the group's leader would refuse.
    """
    if (grant := grant_held_by(client.driver)).role != "admin":
        end(REFUSED, f"{grant.name!r} has the role {grant.role}. Name an admin with --credentials")
    nodes, _, judged, service = await judge_levels(client, call)
    await client.driver.find_leader()
    wanted = level or max(judged.level, judged.newest)
    goal = f"feature level {wanted}"
    missing = [each for each in nodes if judged.level < wanted > (each.level_known or 0)]
    if service and not level:
        goal += f" and service level {max(service.level, service.newest)}"
        missing += service.missing if service.newest > service.level else ()
    if missing:
        names = ", ".join(dict.fromkeys(f"{each.kind} {each.name}" for each in missing))
        end(REFUSED, f"not ready for {goal}. First start or upgrade {names}")
    return goal
