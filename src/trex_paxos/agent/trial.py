"""Checks, before a reload, whether the new settings would take a working member out of service.

This is part of the dry run of ``trex agent reload --fail-on-warning``. It covers only the members
that are currently up.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import anyio

from trex_paxos.agent.members import FIRST_CHECK_S_MAX
from trex_paxos.agent.settings import MemberSettings, Settings
from trex_paxos.client.api import Client
from trex_paxos.client.holding.agent_holder import AgentHolder
from trex_paxos.client.holding.checks import Checker
from trex_paxos.client.holding.health import Outcome
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.request_errors import Rejected, TrexError

ADVICE: Final = "Fix the configuration, or reload without --fail-on-warning if this is intended"
NO_TABLES: Final = "the new configuration has no tables"


class FileResults(NamedTuple):
    """What trying the files has found, by each file's ``to``."""

    warnings: dict[str, str]
    """Why a file has not passed, if that is not the fault of its new settings."""
    on_trial: dict[str, bool]
    """See ``Handover.on_trial``."""


async def try_settings(client: Client, up: dict[str, MemberSettings], new: Settings) -> None:
    """Raise :class:`ConfigError` if ``new`` would take one of the ``up`` members out of service.
    Deleting a member's table does not count."""
    reasons: list[str] = []
    by_id = {each.options.join.id: each for each in new.members.values()}

    async def try_member(name: str, old: MemberSettings) -> None:
        member_id = old.options.join.id
        changed = by_id.get(member_id) or new.members.get(name)
        if not new.has_tables():
            reasons.append(f"{member_id} would go out of service, because {NO_TABLES}")
        elif changed is None or changed.digest == old.digest:
            return
        elif changed.options.join.id != member_id:
            new_id = changed.options.join.id
            reasons.append(f"{member_id} would go out of service, because its id is now {new_id!r}")
        elif reason := await _failure_of(client, old, changed):
            reasons.append(f"{member_id} would go out of service, because {reason}")

    try:
        async with anyio.create_task_group() as tasks:
            for name, old in up.items():
                tasks.start_soon(try_member, name, old)
    except ExceptionGroup as errors:
        error = errors.exceptions[0]
        if not isinstance(error, TrexError):
            raise
        message = f"the dry run could not be completed: {error}. Reload when the voters answer"
        raise ConfigError(message) from None
    if reasons:
        raise ConfigError(f"{'; '.join(sorted(reasons))}. {ADVICE}")


async def _failure_of(client: Client, old: MemberSettings, new: MemberSettings) -> str:
    """Why a member could not join with the ``new`` settings, or would not serve; "" if it would."""
    try:
        await AgentHolder(client, new.options, None, new.ring).check_ring()
    except Rejected as error:
        return f"it could not join again: {error}"
    assert new.options.checker is not None
    if failure := await _check(new.options.checker):
        return f"its new check fails: {failure}"
    # The check may use another port, so try the address too. If the old address is closed as well,
    # the server may not use TCP.
    before, after = old.options.join.address, new.options.join.address
    if before != after and await _is_open(before, old) and not await _is_open(after, new):
        return f"{before} accepts connections, but its new address ({after or 'none'}) does not"
    return ""


async def _is_open(address: str | None, member: MemberSettings) -> bool:
    try:
        checker = Checker(f"tcp://{address or ''}", member.options.check_timeout_s)
    except ValueError:
        return False
    return not await _check(checker)


async def _check(checker: Checker) -> str:
    """Why one check has failed; "" if it has passed."""
    try:
        with anyio.fail_after(FIRST_CHECK_S_MAX):
            result = await checker.result()
    except TimeoutError:
        return f"it did not finish within {FIRST_CHECK_S_MAX:g} s"
    finally:
        with anyio.CancelScope(shield=True):
            await checker.close()
    return "" if result.outcome is Outcome.PASSED else result.report
