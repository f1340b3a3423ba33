"""The command ``trex cert revoke``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Annotated, Final, NoReturn

import typer

from trex_paxos.dashboard.cli.common import NO_QUORUM, REFUSED, Call, end, on_cluster, say

if TYPE_CHECKING:
    from trex_paxos.core.cluster import ClusterConfig
    from trex_paxos.core.wire.messages import Status
    from trex_paxos.runtime.credentials import Credentials
    from trex_paxos.voters.client import Client
    from trex_paxos.voters.driver.driver import Driver
    from trex_paxos.voters.driver.errors import TrexError, Unavailable

RETRY_S: Final = 0.1
"""Seconds between two attempts of `trex cert revoke` to reach a voter."""


@on_cluster()
def cert_revoke(
    call: Call,
    who: Annotated[
        str,
        typer.Argument(metavar="NAME|SERIAL", help="Name of the holder, or one serial number."),
    ],
) -> None:
    """Revoke a certificate. All voters reject it within seconds. This cannot be undone.

    NAME revokes every certificate that was ever issued to that name, the newest too. If one was
    stolen, revoke first, then issue a new one.

    A stolen certificate of a listener, an admin or a writer with --follow comes with the stream
    key: replace that, too (`trex keys rotate`).

    With a `Machine` of your own, each voter must confirm. Exit code 4 names the voters that have
    not.
    """
    import anyio

    from trex_paxos.core.access import REVOKED_KEY, revoked_in, revoked_text
    from trex_paxos.core.credentials import FOLDER
    from trex_paxos.dashboard.admin.authority import (
        AUTHORITY_FOLDER,
        ISSUED_FOLDER,
        read_authority,
        serials_known,
        serials_of,
    )
    from trex_paxos.dashboard.health.revoked import has_own_machine
    from trex_paxos.runtime.credentials import Credentials
    from trex_paxos.voters.driver.driver import Driver

    cluster, base = call.read_cluster()
    serials = serials_of(base, who, cluster.cluster_id_bytes)
    if not serials:
        end(
            REFUSED,
            f"no certificate was issued here to {who!r}, none is in {base / FOLDER}, and it is no "
            "serial number (32 to 40 hexadecimal digits). `trex cert show` lists names and serials",
        )
    authority_is_here = (base / AUTHORITY_FOLDER / ISSUED_FOLDER).is_dir()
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

    async def work(client: Client) -> None:
        held = await client.get(REVOKED_KEY)
        before = revoked_in(held)
        slot = held.slot if held is not None else 0
        revoked = before | serials
        done = await client.cas(REVOKED_KEY, slot, revoked_text(revoked))
        if authority_is_here:
            read_authority(base, cluster).save_revoked(revoked)
        call.show([{"revoked": each, "slot": done.slot} for each in sorted(serials)])

    folder = call.credentials_folder(base)
    driver = Driver(cluster, folder)
    found = anyio.run(_find_voters, driver, call.deadline_s)
    if not has_own_machine(found.values()):
        call.run(work)
        return
    credentials = Credentials(folder, cluster.cluster_id_bytes)
    revoked, missing = anyio.run(
        _revoke_at_each, driver.cluster, credentials, found, frozenset(serials), call.deadline_s
    )
    if authority_is_here and revoked:
        authority = read_authority(base, cluster)
        authority.save_revoked(authority.revoked() | revoked)
    if missing:
        _end_unconfirmed(missing, len(found))
    call.show([{"revoked": each, "slot": None} for each in sorted(serials)])


async def _find_voters(driver: Driver, deadline_s: float) -> dict[int, Status | Unavailable]:
    """The status of each voter, once any of them answers. Raises ``Unavailable`` if none has
    answered by the deadline."""
    import anyio

    from trex_paxos.dashboard.cli.commands.cluster import ask_statuses
    from trex_paxos.voters.driver.errors import Unavailable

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
    found: Mapping[int, Status | Unavailable],
    serials: frozenset[str],
    deadline_s: float,
) -> tuple[frozenset[str], dict[int, TrexError]]:
    """Ask each voter to revoke the certificates ``serials``, and retry until the voter answers or
    the deadline passes. Returns all serials that the voters have revoked, and the error of each
    voter that has not confirmed. ``found`` has the voters' statuses, which show the voters that are
    too old to be asked.
    """
    import anyio

    from trex_paxos.dashboard.health.revoked import ask_lists, joined
    from trex_paxos.voters.driver.errors import TrexError, Unauthorized, Unavailable

    missing: dict[int, TrexError] = {
        voter: TrexError("it runs an older version of TRex, which keeps no such list")
        for voter, status in found.items()
        if not isinstance(status, Unavailable) and not status.machine
    }
    revoked: frozenset[str] = frozenset()
    own = credentials.holder
    revokes_itself = own.serial in serials and own.grant.role == "admin"  # an admin lacks no right
    ends_s = anyio.current_time() + deadline_s
    voters = [voter for voter in cluster.voter_ids if voter not in missing]
    while True:
        left_s = max(RETRY_S, ends_s - anyio.current_time())
        lists = await ask_lists(cluster, credentials, voters, left_s, serials)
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
    return revoked, missing


def _end_unconfirmed(missing: Mapping[int, TrexError], voters: int) -> NoReturn:
    from trex_paxos.voters.driver.errors import Rejected, Unavailable

    for voter, error in sorted(missing.items()):
        why = error.detail if isinstance(error, Rejected) else error
        say(f"Voter {voter} has not confirmed: {why}")
    done = voters - len(missing)
    text = f"{done} of {voters} voters have confirmed the revocation. "
    if done:
        text += "They pass it on to the others, which may accept the certificate until then. "
    is_down = any(isinstance(each, Unavailable) for each in missing.values())
    end(NO_QUORUM if is_down else REFUSED, text + "Repeat this command until all have confirmed")
