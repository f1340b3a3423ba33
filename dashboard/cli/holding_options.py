"""The flags that give a member a check or a grace time."""

from __future__ import annotations

import re
from functools import partial
from typing import Any, Final

from trex_paxos.dashboard.cli.common import USAGE, end

UNITS_S: Final = {"ms": 0.001, "": 1, "s": 1, "m": 60, "h": 3600, "d": 86400}


def _seconds(text: str, option: str) -> float:
    from trex_paxos.voters.client.holding.options import SECONDS_MAX

    match = re.fullmatch(r"(\d+(?:\.\d+)?)(ms|[smhd]?)", text)
    if match is None or (seconds := float(match[1]) * UNITS_S[match[2]]) >= SECONDS_MAX:
        end(USAGE, f"{option}: {text!r} is no usable time. Give one such as 30s, 2m or 1h")
    return seconds


def holding_options(
    *, url: str | None, command: str | None, grace: str | None, linger: str | None
) -> dict[str, Any]:
    """The arguments of ``client.registered`` for these flags. Ends the command if one is wrong."""
    if url is None and command is None and grace is None:
        if linger is not None:
            end(USAGE, "--linger needs --check, --check-command or --grace. Add one of them")
        return {}
    from trex_paxos.voters.client.holding.checks import check_of_url, run_command

    options: dict[str, Any] = {}
    if command is not None:
        if url is not None:
            end(USAGE, "A member has one check. Omit --check or --check-command")
        if not command.strip():
            end(USAGE, "--check-command is empty, so it would always pass. Give a command")
        options["check"] = partial(run_command, command)
    if url is not None:
        try:
            options["check"] = check_of_url(url)
        except ValueError as error:
            end(USAGE, f"--check: {error}. For a command, use --check-command")
    if grace is not None:
        options["grace_s"] = _seconds(grace, "--grace")
        if not options["grace_s"]:
            end(USAGE, "--grace must be above 0. For no grace time, omit it")
    if linger is not None:
        options["linger_s"] = _seconds(linger, "--linger")
    return options
