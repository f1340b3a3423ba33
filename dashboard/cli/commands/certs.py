"""Commands for certificates and keys: ``trex cert`` and ``trex keys``."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final, NoReturn

import typer

from trex_paxos.dashboard.cli.common import (
    NO_QUORUM,
    REFUSED,
    USAGE,
    Call,
    end,
    on_cluster,
    say,
)

if TYPE_CHECKING:
    from trex_paxos.core.access import Holder
    from trex_paxos.core.cluster import ClusterConfig
    from trex_paxos.core.credentials import Keys
    from trex_paxos.core.wire.messages import Status
    from trex_paxos.runtime.credentials import Credentials
    from trex_paxos.voters.client import Client
    from trex_paxos.voters.driver.driver import Driver
    from trex_paxos.voters.driver.errors import TrexError, Unavailable

cert_app = typer.Typer(help="Certificates: issue, renew, list, revoke.", no_args_is_help=True)
keys_app = typer.Typer(help="Keys that encrypt datagrams: list, rotate.", no_args_is_help=True)

REVOKED_S: Final = 1.0
"""Seconds that `trex cert show` waits for the revocation list of the cluster."""
RETRY_S: Final = 0.1
"""Seconds between two attempts of `trex cert revoke` to reach a voter."""
Days = Annotated[
    int | None,
    typer.Option(
        "--days",
        envvar="TREX_CERT_DAYS",
        min=1,
        help="Days of validity (default: 365; voters' certificates expire a week apart).",
    ),
]


@cert_app.command("issue")
@on_cluster(deadline=None)
def cert_issue(
    call: Call,
    name: Annotated[
        str, typer.Argument(metavar="NAME", help="Name of the holder (voters: voter-N).")
    ],
    role: Annotated[
        str,
        typer.Option(
            "--role", envvar="TREX_ROLE", help="reader, writer, admin, listener or voter."
        ),
    ],
    prefix: Annotated[
        list[str] | None,
        typer.Option(
            "--prefix",
            envvar="TREX_CERT_PREFIX",
            help="A writer may only change keys and member ids that begin with this (default: "
            "all). May be repeated.",
        ),
    ] = None,
    read_prefix: Annotated[
        list[str] | None,
        typer.Option(
            "--read-prefix",
            envvar="TREX_CERT_READ_PREFIX",
            help="A reader or writer may only read keys, members and locks that begin with this "
            "or with a --prefix (default: all). May be repeated.",
        ),
    ] = None,
    follow: Annotated[
        bool,
        typer.Option(
            "--follow",
            envvar="TREX_CERT_FOLLOW",
            help="A writer may also receive the stream, as a listener does. The stream holds all "
            "data, so this excludes --read-prefix.",
        ),
    ] = False,
    days: Days = None,
    out: Annotated[
        Path | None,
        typer.Option(
            "--out",
            envvar="TREX_CERT_OUT",
            help="Folder to write (default: credentials/NAME beside the cluster file).",
        ),
    ] = None,
    new_key: Annotated[
        bool,
        typer.Option(
            "--new-key",
            envvar="TREX_CERT_NEW_KEY",
            help="Make a new signing key, for a voter whose folder and disk were lost.",
        ),
    ] = False,
    for_etcd: Annotated[
        bool,
        typer.Option(
            "--for-etcd",
            envvar="TREX_CERT_FOR_ETCD",
            help="Make a certificate that etcd's clients can use and accept: see docs/etcd.md.",
        ),
    ] = False,
    host: Annotated[
        list[str] | None,
        typer.Option(
            "--host",
            envvar="TREX_CERT_HOST",
            help="With --for-etcd: a name or address by which clients reach the endpoint that "
            "shows this certificate. May be repeated.",
        ),
    ] = None,
) -> None:
    """Issue a certificate, with the keys that its role needs. Run this where `trex init` made the
    cluster. A new voter gets a signing key.

    If NAME has a certificate already, the new one replaces the old one in NAME's folder. The old
    certificate stays valid until it expires or is revoked. A running process uses the new one
    within seconds.
    """
    import shlex

    from trex_paxos.core.access import ROLES, Grant, issue_command
    from trex_paxos.core.cluster import ConfigError
    from trex_paxos.core.credentials import AUTHORITY_FILE, CERTIFICATE_FILE, FOLDER, PRIVATE_FILE
    from trex_paxos.dashboard.admin.authority import read_authority

    known = next((each for each in ROLES if each == role), None)
    if known is None:
        end(USAGE, f"unknown role {role!r}. --role is {', '.join(ROLES)}")
    if "/" in name or name in (".", ".."):
        end(USAGE, "NAME is also the name of a folder, so it must not contain a slash")
    if host and not for_etcd:
        end(USAGE, "only the certificate of an etcd endpoint names hosts. Add --for-etcd")
    cluster, base = call.read_cluster()
    folder = out or base / FOLDER / name
    grant = Grant(name, known, tuple(prefix or ()), tuple(read_prefix or ()), follow)
    authority = read_authority(base, cluster)
    voters = authority.keys.public
    before = authority.grant_in(folder)
    holder = authority.issue(
        grant, folder, days, new_key=new_key, for_etcd=for_etcd, hosts=host or ()
    )
    if authority.keys.public != voters:
        with suppress(ConfigError):  # `trex keys rotate` will report which folder is damaged
            authority.spread_keys(base)
    call.show([_certificate_row(call, folder, holder, frozenset())])
    if before is not None and before != grant:
        say(
            f"The rights in {folder} have changed. The old certificate keeps its own until it "
            f"expires or is revoked. It was made by: {issue_command(before)}"
        )
    if for_etcd and not host:
        files = {"--cacert": AUTHORITY_FILE, "--cert": CERTIFICATE_FILE, "--key": PRIVATE_FILE}
        words = (word for flag, file in files.items() for word in (flag, str(folder / file)))
        say(f"Use it with: etcdctl {shlex.join(words)}")


@cert_app.command("renew")
@on_cluster(deadline=None)
def cert_renew(
    call: Call,
    names: Annotated[
        list[str] | None, typer.Argument(metavar="[NAME]...", help="Folders in `credentials`.")
    ] = None,
    everybody: Annotated[
        bool, typer.Option("--all", help="All unrevoked certificates in `credentials`.")
    ] = False,
    days: Days = None,
) -> None:
    """Issue new certificates for the same holders and roles. Run this where `trex init` made the
    cluster. The cluster need not run, and its certificates may have expired.

    Then copy each folder to its machine. Running processes use the new files within seconds;
    nothing is restarted. The authority's own certificate is renewed in time, too.
    """
    from trex_paxos.core.credentials import FOLDER
    from trex_paxos.dashboard.admin.authority import read_authority

    if bool(names) == everybody:
        end(USAGE, "name the certificates to renew, or give --all")
    cluster, base = call.read_cluster()
    authority = read_authority(base, cluster)
    renewed = authority.renew(base, names or (), days)
    rows = [_certificate_row(call, folder, holder, frozenset()) for folder, holder in renewed]
    call.show(rows, f"no certificates in {base / FOLDER}")
    if renewed:
        say("Now copy each folder to the machine of its holder.")
    for advice in authority.advice_for_absent(base).values() if everybody else ():
        say(f"Not renewed, for lack of a folder in {base / FOLDER}. {advice}.")


@cert_app.command("show")
@on_cluster(deadline=None)
def cert_show(
    call: Call,
    name: Annotated[
        str | None, typer.Argument(metavar="[NAME]", help="Only the certificate of this holder.")
    ] = None,
) -> None:
    """List the certificates in the credentials folder: holder, role, and until when each is valid.
    Expired and revoked ones are marked."""
    from trex_paxos.core.credentials import FOLDER
    from trex_paxos.dashboard.admin.authority import read_holders

    cluster, base = call.read_cluster()
    held = read_holders(base, cluster.cluster_id_bytes)
    revoked = _revoked(cluster, base, call.credentials_folder(base)) if held else frozenset()
    rows = [
        _certificate_row(call, path.parent, holder, revoked)
        for path, holder in held
        if name in (None, path.parent.name, holder.grant.name)
    ]
    call.show(rows, f"no certificates in {base / FOLDER}")


def _revoked(cluster: ClusterConfig, base: Path, folder: Path) -> frozenset[str]:
    """The serial numbers of the revoked certificates, from the cluster or, if that fails, from the
    certificate authority's folder. Empty if both fail. ``base`` is the folder of the cluster file,
    and ``folder`` has the user's credentials."""
    import anyio

    from trex_paxos.core.cluster import ConfigError
    from trex_paxos.dashboard.admin.authority import read_authority
    from trex_paxos.dashboard.health.revoked import read_revoked
    from trex_paxos.runtime.net.resolver import until_known
    from trex_paxos.voters.driver.driver import Driver
    from trex_paxos.voters.driver.errors import TrexError, Unauthorized, Unavailable

    async def ask() -> frozenset[str]:
        driver = Driver(cluster, folder)
        await until_known(voter.host for voter in cluster.voters)
        found = await driver.statuses(REVOKED_S)
        if all(isinstance(each, Unavailable) for each in found.values()):
            raise Unavailable("no voter answered")
        return await read_revoked(driver.cluster, folder, found)

    try:
        return anyio.run(ask)
    except Unauthorized:
        say(
            "Your certificate may not read the list of revoked ones. Certificates that were "
            "revoked elsewhere are not marked."
        )
    except (TrexError, ConfigError):
        say("The voters did not answer. Certificates that were revoked elsewhere are not marked.")
    try:
        return read_authority(base, cluster).revoked()
    except ConfigError:
        return frozenset()  # the authority is on another machine


def _certificate_row(
    call: Call, folder: Path, holder: Holder, revoked: frozenset[str]
) -> dict[str, object]:
    from trex_paxos.runtime.credentials import date

    # A table shows None as "-", which people take for "nothing".
    unlimited = None if call.as_json else "all"
    may_write = holder.grant.role in ("writer", "admin", "voter")
    return {
        "name": holder.grant.name,
        "role": holder.grant.role,
        "state": _state(holder, revoked),
        "prefixes": ", ".join(holder.grant.prefixes) or (unlimited if may_write else None),
        "read prefixes": ", ".join(holder.grant.read_prefixes) or unlimited,
        "follows": holder.grant.has_stream,
        "good until": date(holder.not_after_s),
        "serial": holder.serial,
        "folder": str(folder),
    }


def _state(holder: Holder, revoked: frozenset[str]) -> str:
    from trex_paxos.core.credentials import CERTIFICATE_WARN_S

    now_s = time.time()
    if holder.serial in revoked:
        return "revoked"
    if now_s >= holder.not_after_s:
        return "expired"
    if now_s < holder.not_before_s:
        return "not valid yet"
    left_s = holder.not_after_s - now_s
    return f"expires in {left_s / 86400:.0f} days" if left_s < CERTIFICATE_WARN_S else "valid"


@cert_app.command("revoke")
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


@keys_app.command("show")
@on_cluster(deadline=None)
def keys_show(call: Call) -> None:
    """List the encryption keys of voters and of the stream, and which one encrypts. Shows no
    secrets."""
    from trex_paxos.dashboard.admin.authority import read_authority

    cluster, base = call.read_cluster()
    call.show(_key_rows(read_authority(base, cluster).keys))


def _key_rows(keys: Keys) -> list[dict[str, object]]:
    return [
        {"ring": name, "epoch": key.epoch, "use": "opens" if place else "seals and opens"}
        for name, ring in (("voter", keys.voter), ("stream", keys.stream))
        if ring is not None
        for place, key in enumerate(ring.keys)
    ]


@keys_app.command("rotate")
@on_cluster(deadline=None)
def keys_rotate(
    call: Call,
    ring: Annotated[
        str, typer.Option("--ring", envvar="TREX_RING", help="voter, stream or both.")
    ] = "both",
) -> None:
    """Take the next of the three steps of a key rotation. The cluster keeps running.

    Step 1: every process can decrypt with the new key. Step 2: every process encrypts with it. Step
    3: the old key is removed. Each step writes the folders in `credentials`. Copy the folders to
    their machines, and take the next step when all are there. Running processes read the new keys
    within seconds. Folders that were issued elsewhere with --out are not written: issue into them
    again after each step.
    """
    from trex_paxos.core.credentials import FOLDER
    from trex_paxos.dashboard.admin.authority import read_authority

    if ring not in ("voter", "stream", "both"):
        end(USAGE, "--ring is voter, stream or both")
    cluster, base = call.read_cluster()
    authority = read_authority(base, cluster)
    step = authority.rotate(base, voter=ring != "stream", stream=ring != "voter")
    call.show(_key_rows(authority.keys))
    say(step)
    say(
        f"The folders in {base / FOLDER} were written. Copy them to their machines before the next "
        "step. Issue again into folders that were made with --out."
    )
