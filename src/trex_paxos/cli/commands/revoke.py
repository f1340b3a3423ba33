"""``trex cert revoke``: add certificates to the cluster's revocation list."""

from __future__ import annotations

import random
import time
from collections.abc import Mapping
from typing import Annotated, Final, NamedTuple, NoReturn
lazy from pathlib import Path

import typer
lazy import anyio

from trex_paxos.cli.common import NO_QUORUM, REFUSED, Call, end, on_cluster, say
lazy from trex_paxos.admin.authority import (
    AUTHORITY_FOLDER,
    ISSUED_FOLDER,
    read_authority,
    serials_known,
    serials_of,
)
lazy from trex_paxos.cli.commands.cluster import ask_statuses
lazy from trex_paxos.client import Client
lazy from trex_paxos.client.driver.driver import Driver
lazy from trex_paxos.client.machines import has_own_machine
lazy from trex_paxos.core.access import REVOKED_KEY, revoked_in, revoked_text, voter_name
lazy from trex_paxos.core.access.pruning import LIST_BYTES_MAX, may_leave
lazy from trex_paxos.core.cluster import ClusterConfig, ConfigError
lazy from trex_paxos.core.credentials import FOLDER
lazy from trex_paxos.core.request_errors import Rejected, TrexError, Unauthorized, Unavailable
lazy from trex_paxos.core.wire.messages import Status
lazy from trex_paxos.health.evidence.majority import listed
lazy from trex_paxos.health.gather.replies import evidence_of
lazy from trex_paxos.health.gather.revoked import ask_lists, joined, revoked_if_known, serials_shown
lazy from trex_paxos.runtime.identity.credentials import Credentials
lazy from trex_paxos.runtime.system.paths import is_dir

RETRY_S: Final = 0.1
"""Seconds between two attempts of `trex cert revoke` to reach a voter."""
WRITES_MAX: Final = 1000
"""How often a command tries to write the list. An attempt fails only because another writer has
succeeded, so this many commands may run at once."""
PAUSE_S_MAX: Final = 0.25
"""The longest pause between two such attempts."""
ROUNDS_MAX: Final = 3
"""How often a command looks for certificates that were issued to the name while it ran."""


@on_cluster()
def cert_revoke(
    call: Call,
    who: Annotated[
        str,
        typer.Argument(
            metavar="NAME|SERIAL", help="The name in the certificate, or one serial number."
        ),
    ],
    force: Annotated[
        bool, typer.Option("--force", help="Revoke a voter even if that stops all writes.")
    ] = False,
) -> None:
    """Revoke a certificate. All voters reject it within seconds. This cannot be undone.

    NAME revokes every certificate that was ever issued to that name, the newest too. If one was
    stolen, revoke first, then issue a new one.

    A voter with a revoked certificate cannot vote. If the working majority needs that voter, the
    command revokes nothing unless you pass --force.

    A stolen certificate of a listener, an admin or a writer with --follow comes with the stream
    key: replace that, too (`trex keys rotate`). A thief's members may get requests until you
    remove them (`trex members leave`).

    On the machine that has the `authority` directory, this also removes certificates that expired
    over a week ago from the revocation list. That needs all voters to respond, and their clocks to
    agree. `authority/revoked.json` keeps the removed certificates, so that no renewal or restore
    undoes a revocation.

    With a `Machine` of your own, each voter must confirm. If some do not, the command lists them.
    It then exits with 4 if one of them is unreachable, and otherwise with 1.
    """
    cluster, base = call.read_cluster()
    serials = frozenset(serials_of(base, who, cluster.cluster_id_bytes))
    if not serials:
        end(
            REFUSED,
            f"no certificate was issued here to {who!r}, none is in {base / FOLDER}, and it is "
            "not a serial number (32 to 40 hexadecimal digits). `trex cert show` lists names and "
            "serials. For a certificate of another authority, use `trex cert shut-out`",
        )
    authority_is_here = is_dir(base / AUTHORITY_FOLDER / ISSUED_FOLDER)
    if not authority_is_here:
        say(
            "The authority is not on this machine. Only the certificates in "
            f"{base / FOLDER} are revoked, not older ones of the same name."
        )
    elif serials.isdisjoint(serials_known(base, cluster.cluster_id_bytes)):
        say(
            "No certificate with this serial was issued here. It is revoked all the same, but "
            "check the digits: a wrong one revokes nothing."
        )

    driver = Driver(cluster, call.credentials_folder(base))
    found = anyio.run(_find_voters, driver, call.deadline_s)
    folder = call.credentials_folder(base)
    anyio.run(_check_majority, driver.cluster, folder, found, who, serials, force)
    clocks_s = _clocks_s(driver.cluster, found)
    expired = _expired(base, cluster, clocks_s) if authority_is_here else frozenset()
    slots: dict[str, int | None] = {}
    for _ in range(ROUNDS_MAX):
        if has_own_machine(found.values()):
            result = _revoke_in_files(call, driver.cluster, found, serials, expired)
        else:
            result = _revoke_in_key(call, serials, expired)
        if authority_is_here and result.listed:
            _save(base, cluster, result.listed, max(clocks_s))
        if result.missing:
            _end_unconfirmed(result.missing, len(found))
        slots |= dict.fromkeys(serials, result.slot)
        # A `trex cert renew --all` that ran meanwhile did not know of this revocation yet.
        serials = frozenset(serials_of(base, who, cluster.cluster_id_bytes)).difference(slots)
        if not serials:
            call.show([{"revoked": each, "slot": slot} for each, slot in sorted(slots.items())])
            return
    end(REFUSED, f"another command keeps issuing certificates to {who!r}. Stop it, and repeat this")


async def _check_majority(
    cluster: ClusterConfig,
    folder: Path,
    found: Mapping[int, Status | Unavailable],
    who: str,
    serials: frozenset[str],
    force: bool,
) -> None:
    """Exit if a majority works, but would not after revoking ``serials``, which the user named as
    ``who``. With ``force``, only say how to end the outage."""
    if who not in map(voter_name, found) and who.lower().lstrip("0") not in serials:
        return  # the name of a client or listener
    judged = evidence_of(cluster, found).health
    working = [each.voter for each in judged.voters if each.counts]
    shown = await serials_shown(cluster, folder, working)
    named = [each for each in found if who == voter_name(each) or shown.get(each) in serials]
    if not named or len(found) == 1:  # only other voters reject a voter's certificate
        return
    # A voter that was revoked a moment ago may still look healthy.
    before = await revoked_if_known(cluster, folder, found) or frozenset()
    working = [each for each in working if shown.get(each) not in before]
    left = [each for each in working if each not in named]
    if not len(left) < judged.majority <= len(working):
        return
    outage = (
        f"Without {listed(named)}, only {len(left)} of {len(found)} voters can be counted on, and "
        f"a majority is {judged.majority}"
    )
    cure = (
        f"run `trex cert renew {voter_name(named[0])}` and copy that directory to the voter's "
        "machine"
    )
    if not force:
        end(
            REFUSED,
            f"nothing was revoked, because that would stop all writes. {outage}. Start or repair "
            f"the other voters first. If the certificate must go now, add --force, and then {cure}",
        )
    say(f"{outage}. To restore writes, start or repair the other voters, or {cure}.")


class _Result(NamedTuple):
    """The list after a revocation, the slot that wrote it if it is a key, and the error of each
    voter that has not confirmed."""

    listed: frozenset[str]
    slot: int | None
    missing: Mapping[int, TrexError]


def _clocks_s(cluster: ClusterConfig, found: Mapping[int, Status | Unavailable]) -> list[int]:
    """The wall clocks of this machine and of each voter; 0 for a voter that has not answered."""
    statuses = (found.get(voter) for voter in cluster.voter_ids)
    of_voters = [each.time_ms // 1000 if isinstance(each, Status) else 0 for each in statuses]
    return [int(time.time()), *of_voters]


def _expired(base: Path, cluster: ClusterConfig, clocks_s: list[int]) -> frozenset[str]:
    """The revoked serials that the list no longer needs. A fault of the authority's folder must not
    hold up a revocation, so it gives none. Saving the revocation reports the fault afterwards."""
    try:
        return may_leave(read_authority(base, cluster).revoked_until(), clocks_s)
    except ConfigError, OSError:
        return frozenset()


def _save(base: Path, cluster: ClusterConfig, listed: frozenset[str], now_s: int) -> None:
    try:
        read_authority(base, cluster).save_revoked(listed, now_s)
    except ConfigError, OSError:
        say(
            "The voters have the revocation, but it could not be saved in the `authority` "
            "directory. Fix the following error and repeat this command. Otherwise, a renewal "
            "would restore the certificate owner's access."
        )
        raise


def _revoke_in_key(call: Call, serials: frozenset[str], expired: frozenset[str]) -> _Result:
    results: list[_Result] = []

    async def work(client: Client) -> None:
        results.append(await _write_list(client, serials, expired))

    call.run(work)
    return results[0]


async def _write_list(client: Client, serials: frozenset[str], expired: frozenset[str]) -> _Result:
    """Add ``serials`` to the key of the list, and take ``expired`` off."""
    for attempt in range(WRITES_MAX):
        held = await client.get(REVOKED_KEY)
        before, slot = revoked_in(held), held.slot if held is not None else 0
        listed = (before | serials) - expired
        if listed == before:
            return _Result(listed, slot, {})
        text = revoked_text(listed)
        if len(text.encode()) > LIST_BYTES_MAX:
            raise TrexError(
                f"nothing was revoked: the list is full, with {len(before):,} certificates. "
                "`trex doctor` says how to shorten the list"
            )
        try:
            return _Result(listed, (await client.cas(REVOKED_KEY, slot, text)).slot, {})
        except Rejected as error:
            if error.reason != "cas_failed":
                raise
        pause_s = min(PAUSE_S_MAX, 0.01 * (attempt + 1))
        await anyio.sleep(random.uniform(0, pause_s))  # noqa: S311 - only spreads the writers
    raise TrexError(
        f"nothing was revoked: others have changed {REVOKED_KEY} {WRITES_MAX:,} times meanwhile. "
        "Repeat this command"
    )


def _revoke_in_files(
    call: Call,
    cluster: ClusterConfig,
    found: Mapping[int, Status | Unavailable],
    serials: frozenset[str],
    expired: frozenset[str],
) -> _Result:
    """Revoke at the voters of a ``Machine`` of the user's, which keep the list in files."""
    folder = call.credentials_folder(call.read_cluster()[1])
    credentials = Credentials(folder, cluster.cluster_id_bytes)
    if any(isinstance(each, Unavailable) for each in found.values()):
        expired = frozenset()  # that voter would keep the serials, and pass them on again
    serials -= expired
    if expired:  # the authority knows all that ever expired, which may be too many for a request
        lists = anyio.run(ask_lists, cluster, credentials, cluster.voter_ids, call.deadline_s)
        expired &= joined(lists)
    return anyio.run(_revoke_at_each, cluster, credentials, serials, expired, call.deadline_s)


async def _find_voters(driver: Driver, deadline_s: float) -> dict[int, Status | Unavailable]:
    """The status of each voter, once any of them answers. Raises ``Unavailable`` if none has
    answered by the deadline."""
    ends_s = anyio.current_time() + deadline_s
    while True:
        found = await ask_statuses(driver, deadline_s)
        if not all(isinstance(each, Unavailable) for each in found.values()):
            return found
        if anyio.current_time() + RETRY_S >= ends_s:
            raise Unavailable(f"nothing was revoked: {next(iter(found.values()))}")
        await anyio.sleep(RETRY_S)


async def _revoke_at_each(
    cluster: ClusterConfig,
    credentials: Credentials,
    serials: frozenset[str],
    expired: frozenset[str],
    deadline_s: float,
) -> _Result:
    """Ask each voter to revoke the certificates ``serials`` and to take ``expired`` off its list.
    Retry until the voter answers or the deadline passes.
    """
    missing: dict[int, TrexError] = {}
    revoked: frozenset[str] = frozenset()
    own = credentials.holder
    revokes_itself = own.serial in serials and own.grant.role == "admin"  # an admin lacks no right
    ends_s = anyio.current_time() + deadline_s
    voters = list(cluster.voter_ids)
    while True:
        left_s = max(RETRY_S, ends_s - anyio.current_time())
        lists = await ask_lists(cluster, credentials, voters, left_s, serials, expired)
        for voter, answer in lists.items():
            # An admin that revokes its own certificate is refused by a voter that has already
            # learned of the revocation from another voter. That counts as a confirmation.
            if revokes_itself and isinstance(answer, Unauthorized):
                lists[voter] = serials
        revoked |= joined(lists)
        for voter, answer in lists.items():
            if isinstance(answer, frozenset):
                missing.pop(voter, None)
            else:
                missing.setdefault(voter, answer)
        voters = [voter for voter, each in lists.items() if isinstance(each, Unavailable)]
        if not voters or anyio.current_time() + RETRY_S >= ends_s:
            break
        await anyio.sleep(RETRY_S)
    return _Result(revoked, None, missing)


def _end_unconfirmed(missing: Mapping[int, TrexError], voters: int) -> NoReturn:
    for voter, error in sorted(missing.items()):
        why = error.detail if isinstance(error, Rejected) else error
        say(f"Voter {voter} has not confirmed: {why}")
    done = voters - len(missing)
    text = f"{done} of {voters} voters have confirmed the revocation. "
    if done:
        text += "They pass it on to the others, which may accept the certificate until then. "
    is_down = any(isinstance(each, Unavailable) for each in missing.values())
    end(NO_QUORUM if is_down else REFUSED, text + "Repeat this command until all have confirmed")
