"""Validates the flags of ``trex members join --keep`` that configure a health check or a grace
period, and converts them to arguments for ``client.registered``.
"""

from __future__ import annotations

from typing import Any

from trex_paxos.cli.common import USAGE, end
from trex_paxos.runtime.output.durations import seconds_in


def seconds(text: str, option: str) -> float:
    """The time that ``option`` gives, such as 2m. Any other text is a usage error."""
    try:
        return seconds_in(text)
    except ValueError as error:
        end(USAGE, f"{option}: {error}")


def _seconds_above_0(text: str, option: str) -> float:
    return seconds(text, option) or end(
        USAGE, f"{option} must be above 0. Pass a longer duration, or omit the option"
    )


def _check(url: str | None, command: str | None) -> object:
    from trex_paxos.client.holding.probes import Command, parse_url

    if command is not None:
        if url is not None:
            end(USAGE, "A member has one check. Omit --check or --check-command")
        if not command.strip():
            end(USAGE, "--check-command is empty, so it would always pass. Give a command")
        return Command(command)
    try:
        parse_url(url or "")
    except ValueError as error:
        end(USAGE, f"--check: {error}. For a command, use --check-command")
    return url


def holding_options(
    *,
    url: str | None,
    command: str | None,
    interval: str | None,
    timeout: str | None,
    failures: int | None,
    strict: bool,
    grace: str | None,
    linger: str | None,
) -> dict[str, Any]:
    """The arguments of ``client.registered`` for these flags. Ends the command if one is wrong."""
    options: dict[str, Any] = {}
    if interval is not None:
        options["check_interval_s"] = _seconds_above_0(interval, "--check-interval")
    if timeout is not None:
        options["check_timeout_s"] = _seconds_above_0(timeout, "--check-timeout")
    if failures is not None:
        options["check_failures"] = failures
    if strict:
        options["strict"] = True
    if url is not None or command is not None:
        options["check"] = _check(url, command)
    elif options:
        end(USAGE, "--strict and a check's settings need a check. Add --check or --check-command")
    if grace is not None:
        if strict:
            why = (
                "--strict cannot be combined with a grace period, because during that period a "
                "silent member may still get requests"
            )
            end(USAGE, f"{why}. Omit --grace")
        options["grace_s"] = _seconds_above_0(grace, "--grace")
    if linger is not None:
        if not options:
            end(USAGE, "--linger needs --check, --check-command or --grace. Add one of them")
        options["linger_s"] = seconds(linger, "--linger")
    return options
