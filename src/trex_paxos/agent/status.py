"""Interprets an agent's status report, so that ``trex agent`` commands can show problems and
warnings.

The report may come from an agent of any version.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from trex_paxos.agent.control import Answer

INTENDED_STATES: Final = ("standby", "drained", "set down")
"""A member in one of these is out of service because its server or an operator wants that."""
PENDING: Final = "a change is waiting for `pause`, `check` or `then` to finish"


class Finding(NamedTuple):
    """The text of a warning. ``is_new`` is false if the problem is older than the command."""

    text: str
    is_new: bool = True


def is_out_on_purpose(member: Answer) -> bool:
    """True if nobody expects ``member`` to be up."""
    return bool(member["unlisted"]) or member["state"] in INTENDED_STATES


def has_problem(member: Answer) -> bool:
    """True if ``member`` should be up, but is not up or has an error."""
    return not is_out_on_purpose(member) and (member["state"] != "up" or bool(member["error"]))


def problems_in(status: Answer) -> Iterator[str]:
    """The parts of the agent that have a problem."""
    if status["ring"]["error"]:
        yield "the ring"
    yield from (f"member {each['name']}" for each in status["members"] if has_problem(each))
    for each in status.get("registered", ()):
        has_left = each["state"] == "stopped" and not each["error"]  # its server has said so
        if has_problem(each) and not has_left:
            yield f"registered member {each['id']}"
    yield from (f"file {each['name']}" for each in status["files"] if each["error"])
    if status.get("refused_reload"):
        yield "the last reload"


def dns_notes(dns: Answer) -> Iterator[str]:
    """What the user of the agent's DNS may not expect. None of it changes an exit code."""
    if not dns.get("has_ring", True):
        yield "every lookup gets SERVFAIL, because the agent has no ring yet"
    if dns.get("is_from_store"):
        yield (
            "lookups are answered from the on-disk store, which may be out of date, until the "
            "voters respond"
        )
    if zone := dns.get("unknown_zone"):
        yield (
            f"no member is in the zone {zone!r}, so `near` returns the members of all zones. Check "
            "the spelling of zone in [dns], including its case"
        )
    for name in dns["rings_without_label"]:
        yield (
            f"the ring {name} has no DNS label, so no lookup can find it. Its name is too long, or "
            "maps to the same label as another ring's. Create it under another name"
        )
    for name in dns["rings_with_host_names"]:
        yield (
            f"members of the ring {name} have host names as their addresses, which most programs "
            "cannot resolve through A or AAAA queries. Give them IP addresses, or query SRV records"
        )
    for name in dns.get("rings_with_both_families", ()):
        yield (
            f"the ring {name} has both IPv4 and IPv6 addresses. A program that prefers one family "
            "sends all its requests to those members. Give all members addresses of one family"
        )


def is_settled(before: Answer, after: Answer, changed: list[str]) -> bool:
    """True if the agent has its ring and its members again, and the voters have the result of the
    first check of each ``changed`` member."""
    if before["ring"]["slot"] is not None and after["ring"]["slot"] is None:
        return False
    held = {each["name"] for each in before["members"] if each["state"] != "waiting"}
    for member in after["members"]:
        is_changed = member["name"] in changed
        if member["state"] == "waiting" and (is_changed or member["name"] in held):
            return False
        if member["state"] == "stopped" and is_changed and not member["unlisted"]:
            return False
    return True


def removals(before: Answer, after: Answer) -> Iterator[str]:
    """A sentence for each member, file and address of DNS that the agent no longer has."""
    ids, files = {each["id"] for each in after["members"]}, {each["to"] for each in after["files"]}
    for member in before["members"]:
        if member["id"] not in ids:
            yield f"Removed the member {member['id']}, because it is no longer in the settings"
    for file in before["files"]:
        if file["to"] not in files:
            yield f"Stopped updating {file['to']}, because it is no longer in the settings"
    for address in _dns_addresses(before):
        if address not in _dns_addresses(after):
            yield f"Stopped serving DNS at {address}, because it is no longer in the settings"


def _dns_addresses(status: Answer) -> list[str]:
    return list(status["dns"]["listen"]) if status.get("dns") else []


def member_warnings(before: Answer, after: Answer, changed: list[str]) -> Iterator[Finding]:
    """A warning for each ``changed`` member that is not up, or could not join again."""
    old_problems = {each["name"] for each in before["members"] if has_problem(each)}
    for member in after["members"]:
        if member["name"] not in changed or (member["state"] == "up" and not member["error"]):
            continue
        reason = member["error"] or "its first health check has not finished"
        text = f"member {member['name']} ({member['id']}) is {member['state']}"
        if is_out_on_purpose(member):
            yield Finding(text + (" (unlisted)" if member["unlisted"] else ""), is_new=False)
        else:
            yield Finding(f"{text}: {reason}", is_new=member["name"] not in old_problems)


def files_on_trial(status: Answer) -> list[Answer]:
    """The files changed by a reload with a dry run, whose first commands are still running."""
    return [each for each in status["files"] if each.get("trial") == "waiting" and each["pending"]]


def file_warnings(
    before: Answer | None, after: Answer, excuses: dict[str, str]
) -> Iterator[Finding]:
    """A warning for each file that is not up to date, or that has one of the ``excuses`` for not
    passing its trial before a reload."""
    old_problems = {each["to"] for each in before["files"] if each["error"]} if before else set()
    for file in after["files"]:
        if file["error"] or file["pending"]:
            reason = file["error"] or PENDING
            text = f"{file['to']} is not up to date, so a proxy may list old servers: {reason}"
            is_known = file["to"] in old_problems or file["to"] in excuses
            yield Finding(text, is_new=not is_known or file.get("trial") in ("waiting", "failed"))
        elif excuse := excuses.get(file["to"]):
            yield Finding(f"{file['to']} has not passed the dry run, but {excuse}", is_new=False)
