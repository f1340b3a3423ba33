"""Creates a new cluster to replace an old one, for ``trex init --like``.

The new cluster has the same addresses and settings, and new certificates with the same names. From
the old cluster's directory, this needs only the cluster file, the CA's copies of the issued
certificates, and the revocation lists. Nothing is written there, and no key is reused.
"""

from __future__ import annotations

import os
import secrets
import shutil
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from trex_paxos.admin.authority import (
    AUTHORITY_DAYS,
    AUTHORITY_FOLDER,
    FILE_NAME_BYTES_MAX,
    ISSUED_FOLDER,
    REVOKED_FILE,
    Authority,
    revoked_here,
)
from trex_paxos.admin.cluster_init import check_settings, file_of, write_cluster
from trex_paxos.core.access import (
    REVOKED_KEY,
    Grant,
    Holder,
    holder_of,
    revoked_in,
    revoked_serials,
    voter_name,
    voter_of,
)
from trex_paxos.core.access.outside import OutsideRules, rule_keys_in
from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.credentials import CERTIFICATE_FILE, FOLDER, reissue_command
from trex_paxos.core.machine import OWN_MACHINE
from trex_paxos.core.metadata.calls import split_state
from trex_paxos.core.metadata.encoding import state_from
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.core.monitoring.certificates import lifetime_days
from trex_paxos.core.wire.messages import Eras
from trex_paxos.runtime.identity.cluster_file import ADMIN, read_cluster
from trex_paxos.runtime.identity.credentials import date, etcd_hosts
from trex_paxos.runtime.system.files import read_regular
from trex_paxos.runtime.system.paths import exists, is_dir, is_file, matching
from trex_paxos.voters.config import LIFE_FILE, voter_paths
from trex_paxos.voters.recovery.restore import machine_name, read_life
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.storage.snapshots import snapshot_slots

LISTENER: Final = "listener"


class OldCertificate(msgspec.Struct, frozen=True):
    """A certificate of the old authority. ``hosts`` is None unless the certificate was issued for
    etcd's clients. ``is_current`` is True if this certificate is in the old ``credentials/NAME``.
    """

    holder: Holder
    hosts: tuple[str, ...] | None
    is_current: bool


class OldCluster(msgspec.Struct, frozen=True):
    """An old cluster, read from the folder ``base``. ``issued`` has the cluster's certificates, the
    oldest first.
    """

    base: Path
    config: ClusterConfig
    issued: tuple[OldCertificate, ...]
    revoked: frozenset[str]


class Witness(msgspec.Struct, frozen=True):
    """The set of voters (``eras``) and the serial numbers of revoked certificates, according to a
    backup or to the running old cluster. ``name`` says which of the two is the source. A field is
    None if the source lacks that information. ``slot`` is the highest committed slot that a running
    voter reported.
    """

    name: str
    eras: Eras | None
    revoked: frozenset[str] | None
    slot: int = 0


class Successor(msgspec.Struct, frozen=True):
    """A new cluster made like an old one. ``copies`` says which folder must be copied where.
    ``notes`` says what was left out, and what the operator should check.
    """

    path: Path
    config: ClusterConfig
    copies: list[str]
    notes: list[str]


def read_old(place: Path) -> OldCluster:
    """Read the cluster file, the issued certificates and the revocations of an old cluster.
    ``place`` is the cluster's folder, the cluster file or the authority's folder. Raises
    :class:`ConfigError` if the cluster file is missing, or a file cannot be read."""
    if is_dir(place / ISSUED_FOLDER) and not exists(place / "cluster.toml"):
        place = place.resolve().parent
    file = place if is_file(place) else place / "cluster.toml"
    if not exists(file):
        raise ConfigError(
            f"there is no {file}. --like needs a folder with the old cluster file and the folder "
            f"`{AUTHORITY_FOLDER}`. Every machine of the cluster has a copy of that file"
        )
    config, base = read_cluster(file)
    folder = base / AUTHORITY_FOLDER
    found, revoked = [], frozenset[str]()
    lists = [folder, *(voter_paths(config, each, base).directory for each in config.voter_ids)]
    path = folder
    try:
        for path in matching(folder / ISSUED_FOLDER, "*.pem"):
            data = read_regular(path)[0]
            holder = holder_of(data, config.cluster_id_bytes)
            # Certificates have times in whole seconds, and a script may issue several per second.
            current = base / FOLDER / _folder_name(holder) / CERTIFICATE_FILE
            is_current = is_file(current) and read_regular(current)[0] == data
            age = (holder.not_before_s, is_current, path.stat().st_mtime_ns, holder.serial)
            hosts = etcd_hosts(path.parent, path.name)
            found.append((age, OldCertificate(holder, hosts, is_current)))
        for path in (each / REVOKED_FILE for each in lists):
            if exists(path):
                revoked |= revoked_serials(read_regular(path)[0].decode(errors="replace"))
        path = folder
        revoked |= revoked_here(folder)
    except (OSError, ConfigError) as error:
        raise ConfigError(
            f"{path}: {error}. Nothing was written. Use an intact copy of the old cluster's files"
        ) from error
    if not found:
        raise ConfigError(
            f"no certificate can be read in {folder / ISSUED_FOLDER}. Copy the old folder "
            f"`{AUTHORITY_FOLDER}` to {base}. If it is lost, omit --like and use `trex cert issue`"
        )
    return OldCluster(base, config, tuple(each for _, each in sorted(found)), revoked)


def highest_slot(old: OldCluster, running: Sequence[Witness], warn: Callable[[str], None]) -> int:
    """The highest slot that ``old`` is known to have reached, according to its ``running`` voters,
    their snapshots on this machine, and its own seed file. If ``old`` was itself restored, this can
    be far above the backup's slot. ``warn`` is called if that seed file cannot be used."""
    slots = [0, *(each.slot for each in running)]
    for voter in old.config.voter_ids:
        directory = voter_paths(old.config, voter, old.base).snapshots
        with suppress(OSError):  # the directory is usually on another machine
            slots += snapshot_slots(each.name for each in directory.iterdir())
    if os.path.lexists(seed := old.base / LIFE_FILE):
        try:
            slots.append(read_life(seed, old.config).snapshot.slot)
        except ConfigError:
            warn(
                f"{seed} suggests an earlier restore, but is unreadable, corrupt or from another "
                "cluster. Pass --after-slot, or fencing tokens may be issued twice."
            )
    return max(slots)


def witness_of(replica: Replica) -> Witness:
    """The voters and the revoked certificates in ``replica``, the state restored from a backup. A
    user's own state machine holds no revocations."""
    state = _metadata_in(replica)
    revoked = None if state is None else revoked_in(state.config.get(REVOKED_KEY))
    return Witness("the backup", replica.eras, revoked)


def rules_in(replica: Replica) -> list[str]:
    """The names of the rules for other authorities in ``replica``. A restore turns them off."""
    state = _metadata_in(replica)
    return [] if state is None else list(OutsideRules(rule_keys_in(state), b"").rules)


def _metadata_in(replica: Replica) -> MetadataState | None:
    if machine_name(replica) == OWN_MACHINE:
        return None
    return state_from(split_state(b"".join(replica.capture().machine))[1])


def init_like(
    directory: Path,
    old: OldCluster,
    witnesses: Sequence[Witness],
    name: str | None = None,
    life: Callable[[ClusterConfig], Iterable[bytes]] | None = None,
) -> Successor:
    """Write a cluster like ``old`` into ``directory``, as ``init_cluster`` does. ``witnesses`` give
    the old cluster's voters and revoked certificates. Without ``name`` the cluster keeps the old
    name. The result includes notes for the operator, and where to copy each credentials folder.
    Raises :class:`ConfigError`."""
    notes: list[str] = []
    seated = _seated(old.config, witnesses, notes)
    config = replace(seated, cluster_id=secrets.token_hex(16), name=name or seated.name)
    notes.extend(f"Move old data out of {place} first" for place in outside(directory, config))
    copies = [
        f"{directory / FOLDER / voter_name(each.id)}: to {each.host}" for each in config.voters
    ]
    knowing = [each for each in witnesses if each.revoked is not None]
    revoked = old.revoked.union(*(each.revoked or () for each in knowing))
    sources = " and ".join((str(old.base / AUTHORITY_FOLDER), *(each.name for each in knowing)))
    notes.append(
        f"Revocations were taken from {sources}{'' if knowing else ' ONLY'}. If a certificate was "
        f"revoked {'later ' if knowing else ''}from another machine, do not hand out the new "
        "credentials for that name"
    )

    def issue(authority: Authority) -> None:
        if revoked:
            authority.inherit_revoked(revoked)
        by_name: dict[str, list[OldCertificate]] = {}
        for each in old.issued:
            by_name.setdefault(each.holder.grant.name, []).append(each)
        for _, history in sorted(by_name.items()):
            chosen = _chosen(history, revoked)
            is_issued = _reissue(authority, config, chosen, revoked, notes)
            if is_issued and chosen.holder.grant.role != "voter":
                copies.append(_where_to(directory, chosen))
            if is_issued or chosen.holder.grant.role != "voter":
                notes.extend(_others(history, chosen, revoked))

    path, config = write_cluster(directory, file_of(config), life, issue)
    return Successor(path, config, copies, notes)


def outside(directory: Path, config: ClusterConfig) -> list[str]:
    """The voters' directories that are outside ``directory``. The new cluster would share these
    directories with the old cluster.
    """
    places = (
        each for voter in config.voters for each in (voter.directory, voter.journal_directory)
    )
    base = directory.resolve()
    return sorted({each for each in places if not (base / each).resolve().is_relative_to(base)})


def _seated(config: ClusterConfig, witnesses: Sequence[Witness], notes: list[str]) -> ClusterConfig:
    """``config`` with the newest set of voters that the ``witnesses`` (a backup, the running old
    cluster) report. The cluster file may be out of date, because a change of the voters does not
    rewrite the file. Each difference is appended to ``notes``. Raises :class:`ConfigError` if those
    voters do not fit the file."""
    known = [(each.eras.coming or each.eras.now, each.name) for each in witnesses if each.eras]
    if not known:
        return config
    era, source = max(known, key=lambda each: each[0].number)
    if not era.number:  # the voters had never changed, so the file is at least as new
        return config
    try:
        seated = config.with_seats(era.seats)
    except ValueError as error:
        raise ConfigError(
            f"the voters of {source} do not fit the old cluster file: {error}"
        ) from error
    notes.extend(
        f"Voter {voter} is left out: the old cluster file lacks its address"
        for voter in era.voters
        if voter not in seated.voter_ids
    )
    notes.extend(
        f"Voter {voter.id} is at {voter.host}, client port {voter.client_port}, as in {source}. "
        f"The old cluster file differs. {check_settings(voter)}"
        for voter in seated.voters
        if voter not in config.voters
    )
    notes.extend(
        f"Voter {voter} of the old cluster file is left out: it has no seat in {source}"
        for voter in config.voter_ids
        if voter not in seated.voter_ids
    )
    return seated


def _reissue(
    authority: Authority,
    config: ClusterConfig,
    old: OldCertificate,
    revoked: frozenset[str],
    notes: list[str],
) -> bool:
    """Issue a certificate like ``old``, unless the holder has lost access. Returns True if the
    holder is to get new credentials. Otherwise the reason is appended to ``notes``. The credentials
    of the voters, ``admin`` and ``listener`` exist already."""
    holder, grant = old.holder, old.holder.grant
    folder = authority.folder.parent / FOLDER / _folder_name(holder)
    is_revoked = holder.serial in revoked
    is_needed = voter_of(grant) in config.voter_ids or grant.name == grant.role == ADMIN
    is_standard = is_needed or grant.name == grant.role == LISTENER
    if is_needed and is_revoked:
        notes.append(
            f"{grant.name!r} was REVOKED, but the cluster needs a certificate with that name. Do "
            "not give the new credentials to whoever had the revoked one"
        )
        return False
    if is_revoked:
        if is_standard:
            made = holder_of(read_regular(folder / CERTIFICATE_FILE)[0], config.cluster_id_bytes)
            (authority.folder / ISSUED_FOLDER / f"{made.serial}.pem").unlink()
            shutil.rmtree(folder)
        why = "it was revoked"
    elif grant.role == "voter" and not is_needed:
        why = "it is not a voter of the cluster"
    elif holder.not_after_s <= time.time() and not is_standard:
        why = f"it expired on {date(holder.not_after_s)}. To let it in: `{reissue_command(holder)}`"
    elif is_standard and old.hosts is None:
        return True
    else:
        try:
            authority.issue(
                grant,
                folder,
                min(lifetime_days(holder), AUTHORITY_DAYS),
                for_etcd=old.hosts is not None,
                hosts=old.hosts or (),
            )
        except ConfigError as error:  # an older version allowed this certificate
            why = str(error)
        else:
            return True
    notes.append(f"{grant.name!r} gets no certificate: {why}")
    return False


def _valid(history: Sequence[OldCertificate], revoked: frozenset[str]) -> list[OldCertificate]:
    now_s = time.time()
    return [
        each
        for each in history
        if each.holder.serial not in revoked and each.holder.not_after_s > now_s
    ]


def _last(history: Sequence[OldCertificate]) -> OldCertificate:
    """The certificate in the holder's old folder, or else the holder's newest certificate."""
    return next((each for each in history if each.is_current), history[-1])


def _chosen(history: Sequence[OldCertificate], revoked: frozenset[str]) -> OldCertificate:
    """Choose which of a holder's certificates is the model for the new certificate. If the
    certificate in the old folder is unknown or no longer valid, another may be chosen, but never
    one with wider rights.
    """
    last, valid = _last(history), _valid(history, revoked)
    if last.is_current and last in valid:
        return last
    chosen = last
    for each in reversed(valid):
        grant, limit = each.holder.grant, chosen.holder.grant
        if _is_within(grant, limit) and (chosen not in valid or not _is_within(limit, grant)):
            chosen = each
    return chosen


def _is_within(grant: Grant, limit: Grant) -> bool:
    """True if ``limit`` allows everything that ``grant`` allows."""

    def covers(outer: tuple[str, ...] | None, inner: tuple[str, ...] | None) -> bool:
        return not outer or all(each.startswith(outer) for each in inner or ("",))

    writes = grant.role not in ("reader", "listener")
    return (
        (
            not writes
            or (limit.role in (grant.role, ADMIN) and covers(limit.prefixes, grant.prefixes))
        )
        and covers(limit.readable, grant.readable)
        and (limit.has_stream or not grant.has_stream)
    )


def _others(
    history: Sequence[OldCertificate], chosen: OldCertificate, revoked: frozenset[str]
) -> list[str]:
    """Warnings about a holder's old certificates other than ``chosen``, which are not issued again:
    one was revoked, or had other rights or hosts."""
    name, last = chosen.holder.grant.name, _last(history)
    commands = {
        f"`{reissue_command(each.holder)}`"
        for each in _valid(history, revoked)
        if (each.holder.grant, each.hosts) != (chosen.holder.grant, chosen.hosts)
    }
    notes = []
    if last is not chosen and last.holder.serial in revoked:
        notes.append(
            f"{name!r} had a certificate that was REVOKED, and another that was not. Give the new "
            "credentials only to the owner of the one that was not revoked"
        )
    if commands:
        notes.append(
            f"{name!r} also had a certificate with other rights or hosts, which is not issued "
            f"again. If it is needed, add --out to {' or '.join(sorted(commands))}"
        )
    return notes


def _folder_name(holder: Holder) -> str:
    """The holder's name if that is a valid folder name, and otherwise the serial."""
    name = holder.grant.name
    fits = "/" not in name and name not in (".", "..") and len(name.encode()) <= FILE_NAME_BYTES_MAX
    return name if fits else holder.serial


def _where_to(directory: Path, old: OldCertificate) -> str:
    grant = old.holder.grant
    limits = [
        grant.role,
        *(f"writes {each!r}" for each in grant.prefixes),
        *(f"reads {each!r}" for each in grant.read_prefixes),
        *(["follows"] if grant.follows else []),
        *([] if old.hosts is None else [" at ".join(("for etcd", *old.hosts))]),
    ]
    folder = directory / FOLDER / _folder_name(old.holder)
    return f"{folder}: to {grant.name!r} ({', '.join(limits)})"
