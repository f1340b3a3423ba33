"""Commands for certificates and keys: ``trex cert`` and ``trex keys``."""

from __future__ import annotations

import time
from contextlib import suppress
from math import ceil
from pathlib import Path
from typing import Annotated, Final
lazy import shlex

import typer
lazy import anyio
lazy from msgspec.structs import replace

from trex_paxos.cli.commands.revoke import cert_revoke
from trex_paxos.cli.commands.trust import cert_rules, cert_shut_out, cert_trust
from trex_paxos.cli.common import USAGE, Call, end, on_cluster, say
from trex_paxos.cli.read_limit import OpenPrefixes, ReadAll, check_prefixes, read_limit
lazy from trex_paxos.admin.authority import read_authority, read_holders
lazy from trex_paxos.cli.key_steps import Progress, check_previous_step, read_progress
lazy from trex_paxos.client.driver.driver import Driver
lazy from trex_paxos.core.access import ROLES, Grant, Holder, issue_command, voter_of
lazy from trex_paxos.core.access.grants import DamagedListError
lazy from trex_paxos.core.addresses import with_port
lazy from trex_paxos.core.cluster import ClusterConfig, ConfigError
lazy from trex_paxos.core.credentials import (
    AUTHORITY_FILE,
    CERTIFICATE_FILE,
    FOLDER,
    PRIVATE_FILE,
    Keys,
)
lazy from trex_paxos.core.monitoring.certificates import is_due, lifetime_days
lazy from trex_paxos.core.request_errors import TrexError, Unauthorized, Unavailable
lazy from trex_paxos.health.fmt import plural
lazy from trex_paxos.health.gather.revoked import read_revoked
lazy from trex_paxos.health.judge.signing_keys import how_to_record_key
lazy from trex_paxos.runtime.identity.credentials import date
lazy from trex_paxos.runtime.net.resolver import until_known

cert_app = typer.Typer(
    help="Issue, renew, inspect and revoke TLS certificates.", no_args_is_help=True
)
keys_app = typer.Typer(
    help="Show or rotate the encryption keys for UDP traffic (for stored keys, use `trex config`).",
    no_args_is_help=True,
)

REVOKED_S: Final = 1.0
"""Seconds that `trex cert show` waits for the revocation list of the cluster."""
Days = Annotated[
    int | None,
    typer.Option(
        "--days",
        envvar="TREX_CERT_DAYS",
        min=1,
        help="Days of validity. By default, `issue` uses 365 (voters' certificates expire a week "
        "apart), and `renew` keeps each certificate's lifetime.",
    ),
]


@cert_app.command("issue")
@on_cluster(deadline=None)
def cert_issue(
    call: Call,
    name: Annotated[
        str,
        typer.Argument(
            metavar="NAME", help="The name to put in the certificate (voter-N for a voter)."
        ),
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
            "all). For a new NAME without --follow, this limits reading too. May be repeated.",
        ),
    ] = None,
    read_prefix: Annotated[
        list[str] | None,
        typer.Option(
            "--read-prefix",
            envvar="TREX_CERT_READ_PREFIX",
            help="A reader or writer may only read keys, members and locks that begin with this "
            "or with a --prefix. May be repeated.",
        ),
    ] = None,
    read_all: ReadAll = False,
    force: OpenPrefixes = False,
    follow: Annotated[
        bool,
        typer.Option(
            "--follow",
            envvar="TREX_CERT_FOLLOW",
            help="With the role writer, also allow this certificate to receive the stream, as a "
            "listener does. The stream holds all data, so this cannot be combined with "
            "--read-prefix.",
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
            help="Make a new signing key, for a voter whose key was lost or stolen. The command "
            "prints the steps that put the key into use.",
        ),
    ] = False,
    for_etcd: Annotated[
        bool,
        typer.Option(
            "--for-etcd",
            envvar="TREX_CERT_FOR_ETCD",
            help="Make a certificate that etcd's clients can use and accept: "
            "see docs/add-ons/etcd.md.",
        ),
    ] = False,
    host: Annotated[
        list[str] | None,
        typer.Option(
            "--host",
            envvar="TREX_CERT_HOST",
            help="With --for-etcd: a name or address by which clients reach the endpoint that "
            "presents this certificate. May be repeated.",
        ),
    ] = None,
) -> None:
    """Issue a certificate, with the keys that its role needs. Run this where `trex init` made the
    cluster. A new voter gets a signing key.

    If NAME has a certificate already, the new one replaces the old one in NAME's folder. The old
    certificate stays valid until it expires or is revoked. A running process uses the new one
    within seconds. With --prefix, NAME keeps its limit on reading, or its right to read all keys,
    unless you pass --read-prefix or --read-all.

    A writer with --prefix cannot revoke a lease inside a transaction, or one that has anything
    outside its prefixes attached. It also cannot compact etcd's history, or send commands to a
    service or a `Machine` of your own.

    A client with a limit on reading can read a named ring only if it can read the ring's prefix. It
    cannot create or delete rings, read the default ring, run SQL or make backups. Its transaction
    is rejected if either branch uses an unreadable key, or if a range overlaps two readable
    prefixes.

    A command that needs a complete view of the data, such as `trex config apply --prune`, fails
    unless the client can read every key that the command depends on.
    """
    known = next((each for each in ROLES if each == role), None)
    if known is None:
        end(USAGE, f"unknown role {role!r}. --role must be one of {', '.join(ROLES)}")
    if "/" in name or name in (".", ".."):
        end(USAGE, "NAME is also the name of a folder, so it must not contain a slash")
    if host and not for_etcd:
        end(USAGE, "--host applies only to the certificate of an etcd endpoint. Add --for-etcd")
    cluster, base = call.read_cluster()
    folder = out or base / FOLDER / name
    asked = Grant(name, known, tuple(prefix or ()), tuple(read_prefix or ()), follow)
    authority = read_authority(base, cluster)
    check_prefixes(asked, lambda: authority.last_grant(name, folder), force=force)
    reads = read_limit(asked, lambda: authority.last_grant(name, folder), read_all=read_all)
    grant = replace(asked, read_prefixes=reads)
    voters = authority.keys.public
    before = authority.grant_in(folder)
    holder = authority.issue(
        grant, folder, days, new_key=new_key, for_etcd=for_etcd, hosts=host or (), read_all=read_all
    )
    if authority.keys.public != voters:
        with suppress(ConfigError):  # `trex keys rotate` will report which folder is damaged
            authority.spread_keys(base)
    call.show([_certificate_row(call, folder, holder, frozenset())])
    if new_key and voter_of(grant) in voters:
        say(_new_key_steps(cluster, voter_of(grant), folder))
    if before is not None and before != grant:
        say(
            f"The rights in {folder} have changed. The old certificate keeps its old permissions "
            f"until it expires or is revoked. It was made by: {issue_command(before)}"
        )
    if for_etcd and not host:
        files = {"--cacert": AUTHORITY_FILE, "--cert": CERTIFICATE_FILE, "--key": PRIVATE_FILE}
        words = (word for flag, file in files.items() for word in (flag, str(folder / file)))
        say(f"Use it with: etcdctl {shlex.join(words)}")


def _new_key_steps(cluster: ClusterConfig, voter: int, folder: Path) -> str:
    places = {each.id: with_port(each.host, each.client_port) for each in cluster.voters}
    is_alone = list(places) == [voter]
    steps = how_to_record_key(voter, places.get(voter, "HOST:PORT"), is_alone=is_alone)
    if not is_alone:  # only other voters can give a new disk its vote
        steps += (
            f" If it has a new disk, run `trex voters replace {voter}` instead of removing and "
            "adding it."
        )
    return (
        f"Warning: listeners trust the old signing key of voter {voter}, and reject the new one, "
        f"until the log has the new key. Copy {folder} to the voter's machine, and restart the "
        f"voter. If it has kept its disk, {steps}"
    )


@cert_app.command("renew")
@on_cluster(deadline=None)
def cert_renew(
    call: Call,
    names: Annotated[
        list[str] | None,
        typer.Argument(metavar="[NAME]...", help="Names of directories in `credentials`."),
    ] = None,
    everybody: Annotated[
        bool, typer.Option("--all", help="All unrevoked certificates in `credentials`.")
    ] = False,
    days: Days = None,
) -> None:
    """Issue new certificates with the same names and roles. Run this where `trex init` made the
    cluster. The cluster need not run, and its certificates may have expired.

    Without --days, a certificate keeps its lifetime, which starts again now.

    Then copy each folder to its machine. Running processes use the new files within seconds;
    nothing is restarted. The authority's own certificate is renewed in time, too.
    """
    if bool(names) == everybody:
        end(USAGE, "list the certificates to renew, or pass --all")
    cluster, base = call.read_cluster()
    authority = read_authority(base, cluster)
    renewed = authority.renew(base, names or (), days)
    rows = [_certificate_row(call, folder, holder, frozenset()) for folder, holder in renewed]
    call.show(rows, f"no certificates in {base / FOLDER}")
    if renewed:
        say("Now copy each directory to the machine that uses it.")
    short = [
        f"{folder.name} ({plural(lifetime_days(new), 'day')})"
        for folder, new in renewed
        if lifetime_days(new) < authority.default_days(new.grant)
    ]
    if short and days is None:
        say(f"These certificates keep their short lifetime: {', '.join(short)}. --days changes it.")
    skipped, expired = f"Not renewed, for lack of a folder in {base / FOLDER}", []
    absent = authority.absent(base).values() if everybody else ()
    for old in sorted(absent, key=lambda each: -each.not_after_s):
        if old.not_after_s > time.time():
            say(f"{skipped}. {authority.how_to_renew(old)}.")
        else:
            expired.append(old.grant.name)
    if expired:
        say(
            f"{skipped}: {plural(len(expired), 'expired certificate')}, most recently "
            f"{expired[0]!r}. If you still need one, `trex cert renew NAME` shows what to run."
        )


@cert_app.command("show")
@on_cluster(deadline=None)
def cert_show(
    call: Call,
    name: Annotated[
        str | None,
        typer.Argument(metavar="[NAME]", help="Show only the certificate with this name."),
    ] = None,
) -> None:
    """List the certificates in the credentials folder: holder, role, and until when each is valid.
    Expired and revoked ones are marked."""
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
    except DamagedListError as error:
        say(f"{error}. Certificates that were revoked elsewhere are not marked.")
    except TrexError, ConfigError:
        say("The voters did not answer. Certificates that were revoked elsewhere are not marked.")
    try:
        return read_authority(base, cluster).revoked()
    except ConfigError:
        return frozenset()  # the authority is on another machine


def _certificate_row(
    call: Call, folder: Path, holder: Holder, revoked: frozenset[str]
) -> dict[str, object]:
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
    now_s = time.time()
    if holder.serial in revoked:
        return "revoked"
    if now_s >= holder.not_after_s:
        return "expired"
    if now_s < holder.not_before_s:
        return "not valid yet"
    days = ceil((holder.not_after_s - now_s) / 86400)
    return f"expires in {plural(days, 'day')}" if is_due(holder, now_s) else "valid"


cert_app.command("revoke")(cert_revoke)
cert_app.command("trust")(cert_trust)
cert_app.command("rules")(cert_rules)
cert_app.command("shut-out")(cert_shut_out)


@keys_app.command("show")
@on_cluster(deadline=None)
def keys_show(call: Call) -> None:
    """List the encryption keys of voters and of the stream, and which key is used to encrypt. Shows
    no secrets.

    If the cluster answers, this also lists the running voters and listeners that have not received
    the latest step of a rotation.
    """
    cluster, base = call.read_cluster()
    keys = read_authority(base, cluster).keys
    rows = _key_rows(call, keys)
    progress = anyio.run(read_progress, cluster, call.credentials_folder(base), keys)
    if call.as_json:
        call.show([row | _gaps_of_ring(progress, row["ring"]) for row in rows])
    else:
        call.show(rows)
    if isinstance(progress, str):
        say(f"The running processes were not checked: {progress}.")
        return
    if progress.gaps and not call.as_json:
        call.show([each._asdict() for each in progress.gaps])
    if not progress.gaps:
        say(f"All known voters and listeners have these keys ({progress.processes}).")
    for doubt in progress.doubts:
        say(doubt)


def _gaps_of_ring(progress: Progress | str, ring: object) -> dict[str, object]:
    """The JSON of the processes that lack a step of ``ring``; null if none was checked."""
    if isinstance(progress, str):
        return {"gaps": None, "doubts": [progress]}
    gaps = [each._asdict() for each in progress.gaps if each.ring == ring]
    return {"gaps": gaps, "doubts": progress.doubts if ring == "stream" else []}


def _key_rows(call: Call, keys: Keys) -> list[dict[str, object]]:
    if call.as_json:  # scripts compare these released values
        first, other = "seals and opens", "opens"
    else:
        first, other = "encrypts and decrypts", "decrypts"
    return [
        {"ring": name, "epoch": key.epoch, "use": other if place else first}
        for name, ring in (("voter", keys.voter), ("stream", keys.stream))
        if ring is not None
        for place, key in enumerate(ring.keys)
    ]


@keys_app.command("rotate")
@on_cluster(deadline=None)
def keys_rotate(
    call: Call,
    ring: Annotated[
        str,
        typer.Option(
            "--ring", envvar="TREX_RING", help="Which key to rotate: voter, stream or both."
        ),
    ] = "both",
) -> None:
    """Take the next of the three steps of a key rotation. The cluster keeps running.

    Step 1: every process can decrypt with the new key. Step 2: every process encrypts with it. Step
    3: the old key is removed. Each step writes the folders in `credentials`. Copy the voters'
    folders to their machines. Listeners fetch the key from the voters. Take the next step when
    `trex keys show` lists no process that lacks this one. Directories that were issued elsewhere
    with --out are not updated. If one of them needs the new keys, issue its certificate again with
    the same --out after each step.

    If a voter that responds and is not revoked lacks the previous step, the command changes nothing
    and exits with 1. It also works where no voter can be reached.
    """
    if ring not in ("voter", "stream", "both"):
        end(USAGE, "--ring must be voter, stream or both")
    cluster, base = call.read_cluster()
    authority = read_authority(base, cluster)
    folder = call.credentials_folder(base)

    def check(keys: Keys) -> None:
        if note := anyio.run(check_previous_step, cluster, folder, keys, authority.revoked()):
            say(note)

    step = authority.rotate(base, voter=ring != "stream", stream=ring != "voter", check=check)
    call.show(_key_rows(call, authority.keys))
    say(step)
    say(
        f"The folders in {base / FOLDER} were written. Copy only the voters' folders to their "
        "machines. If one of those was created with --out, issue its certificate again with the "
        "same --out. Before the next step, check with `trex keys show` that every process has "
        "this step, except any whose credentials were stolen."
    )
