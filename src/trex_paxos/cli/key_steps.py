"""Finds the running processes that have not yet received the latest step of a key rotation.

Encryption keys are rotated in three steps, and each step must reach the running processes before
the operator takes the next. ``trex keys`` therefore reports each known process that does not have
the latest step yet, or that could not be checked. The code calls each such case a *gap*.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal, NamedTuple

import anyio

from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.credentials import Keys
from trex_paxos.core.request_errors import TrexError, Unavailable
from trex_paxos.core.stream.census import Counted, Doubt
from trex_paxos.core.wire.keys import KeyRing
from trex_paxos.core.wire.messages import Status
from trex_paxos.health.gather.listener_survey import Survey
from trex_paxos.health.gather.revoked import revoked_if_known, serials_shown
from trex_paxos.health.show.listener_report import doubts
from trex_paxos.runtime.net.resolver import until_known

ASK_S: Final = 2.0
"""Time limit of each request. The authority's machine often reaches no voter."""


class Gap(NamedTuple):
    """A process that lacks the newest step of ``ring``, or of which that is not known."""

    process: str
    ring: str
    step: Literal["lacks", "unknown"]
    why: str


class Progress(NamedTuple):
    """The ``gaps`` among a number of ``processes``, and why other processes may exist."""

    processes: int
    gaps: list[Gap]
    doubts: list[str]


async def read_progress(cluster: ClusterConfig, folder: Path, keys: Keys) -> Progress | str:
    """Compare the running processes with the authority's ``keys``, or say why that fails.
    ``folder`` has the credentials for asking."""
    try:
        driver = Driver(cluster, folder, deadline_s=ASK_S)
        with anyio.move_on_after(ASK_S):
            await until_known(voter.host for voter in cluster.voters)
        survey = Survey(driver)
        await survey.look()
    except (TrexError, ConfigError) as error:
        return str(error)
    if not any(isinstance(each, Status) for each in survey.statuses.values()):
        return "no voter answers"
    listeners = survey.census.listeners()
    gaps = [*voter_gaps(survey.statuses, keys), *listener_gaps(listeners, keys)]
    is_sure = set(survey.census.doubts) <= {Doubt.NOBODY} and not survey.vanished
    return Progress(
        len(survey.statuses) + len(listeners), gaps, [] if is_sure else list(doubts(survey))
    )


async def check_previous_step(
    cluster: ClusterConfig, folder: Path, keys: Keys, revoked: Collection[str]
) -> str:
    """Raise :class:`ConfigError` if a voter answers, is not revoked, and does not have ``keys``.

    ``revoked`` has the serials that the authority knows to be revoked. Returns a note if some
    voters could not be checked, and otherwise "".
    """
    found: Mapping[int, Status | Unavailable] = {}
    with anyio.move_on_after(ASK_S), suppress(TrexError, ConfigError, OSError):
        with anyio.move_on_after(ASK_S / 4):
            await until_known(voter.host for voter in cluster.voters)
        # Stop waiting for a dead voter early enough to keep the others' answers.
        left_s = anyio.current_effective_deadline() - anyio.current_time()
        found = await Driver(cluster, folder).statuses(0.9 * left_s)
    differing = [
        voter
        for voter, status in found.items()
        if any(each.step == "lacks" for each in voter_gaps({voter: status}, keys))
    ]
    if differing:
        listed = await revoked_if_known(cluster, folder, found) or frozenset()
        shown = await serials_shown(cluster, folder, differing)
        gone = {voter for voter, serial in shown.items() if serial in revoked or serial in listed}
        if late := sorted(set(differing) - gone):
            raise ConfigError(
                "no step was taken, because the keys of "
                f"{', '.join(f'voter {each}' for each in late)} are not those of the previous "
                "step. Voters that are two steps apart may be unable to decrypt each other's "
                "messages. `trex keys show` lists their keys. If a voter is behind, copy its "
                "directory to its machine, wait a few seconds, and try again. If it is ahead, this "
                "copy of the `authority` directory is outdated"
            )
    gaps = [each for each in voter_gaps(found, keys) if each.step == "unknown"]
    if gaps or not found:
        unknown = ", ".join(dict.fromkeys(each.process for each in gaps)) or "the voters"
        return f"Could not check whether the previous step has reached {unknown}."
    return ""


def voter_gaps(found: Mapping[int, Status | Unavailable], keys: Keys) -> Iterator[Gap]:
    """The gaps of the voters. A voter's archive reads the same folder as the voter."""
    for voter, status in sorted(found.items()):
        process = f"voter {voter}"
        for name, ring in (("voter", keys.voter), ("stream", keys.stream)):
            if ring is None:
                continue
            if not isinstance(status, Status):
                yield Gap(process, name, "unknown", "does not answer")
                continue
            held = status.voter_epochs if name == "voter" else status.stream_epochs
            if not held:
                yield Gap(process, name, "unknown", f"version {status.version} reports no keys")
            elif held != ring.epochs:
                yield Gap(process, name, "lacks", f"{_in_words(held)}. Copy its folder")


def listener_gaps(listeners: Sequence[Counted], keys: Keys) -> Iterator[Gap]:
    """The gaps of the listeners, by their last reports."""
    for each in listeners:
        if keys.stream is not None and (found := _listener_gap(each, keys.stream)):
            step, why = found
            silence = "silent; last report: " if each.is_silent else ""
            yield Gap(f"listener {each.report.name}", "stream", step, silence + why)


def _listener_gap(
    listener: Counted, ring: KeyRing
) -> tuple[Literal["lacks", "unknown"], str] | None:
    report = listener.report
    if report.stream_epochs == ring.epochs:
        return None
    if report.stream_epochs:
        advice = (
            "It fetches keys from the leader. If it is revoked or shut out, continue without it"
        )
        return "lacks", f"{_in_words(report.stream_epochs)}. {advice}"
    return "unknown", f"version {report.version} reports no keys"


def _in_words(epochs: Sequence[int]) -> str:
    first, *others = epochs
    if not others:
        return f"has only key {first}"
    return f"encrypts with key {first}, and also has {', '.join(map(str, others))}"
