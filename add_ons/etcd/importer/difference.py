"""What an import from etcd has to write, and what blocks the import. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from trex_paxos.cli.keyfiles.bulk import is_note
from trex_paxos.cli.keyfiles.group_keys import is_of_group
from trex_paxos.core.metadata import commands as limits
from trex_paxos.core.metadata.kv.keys import config_key
from trex_paxos.core.metadata.state import QUOTAS
from trex_paxos.etcd.importer.reading import (
    CHANGE_THERE,
    EtcdCopy,
    MoveObstacle,
    SourceKey,
    row_bytes_of,
    shown,
)
from trex_paxos.etcd.importer.target import EtcdTarget, TargetKey

RECORD_BYTES: Final = 16 << 10
RECORD_LEASE_BYTES: Final = 40
"""The two keys in which the import records its progress take about RECORD_BYTES of the quota, plus
RECORD_LEASE_BYTES for each lease.
"""
_NOT_OWN: Final = "was not written by this import"
_OVERWRITE: Final = "--overwrite replaces keys of the cluster with those of etcd"
_OTHERS: Final = "--keep-others leaves the keys that only the cluster has, and --prune deletes them"


class Permits(NamedTuple):
    """What the user allows: for keys that the import has not written, and for revisions."""

    overwrite: bool = False
    prune: bool = False
    keep_others: bool = False
    lower_revisions: bool = False


class EtcdDifference(NamedTuple):
    """The steps that make the cluster equal to the data read from etcd, in their order. A key that
    must get another place in the order of creation is both ``deleted`` and ``created``."""

    deleted: list[bytes]
    revoked: list[int]
    granted: list[int]
    changed: list[SourceKey]
    created: list[SourceKey]


def difference(copy: EtcdCopy, target: EtcdTarget, permits: Permits) -> EtcdDifference:
    """The steps that make the cluster (``target``) equal to the data read from etcd (``copy``).
    ``permits`` says whether keys that the import did not write may be deleted. Check the steps with
    :func:`obstacles`."""
    kept = kept_leases(copy, target)
    revoked = sorted(target.own_leases - kept.keys())
    ending = {target.leases[each].id for each in revoked}
    staying = {key: each for key, each in target.keys.items() if each.lease not in ending}

    # Leases run out between two runs. That must not cause all younger keys to be copied again, so
    # keys with and without a lease are ordered separately.
    leased = [each for each in copy.keys if each.lease]
    unleased = [each for each in copy.keys if not each.lease]
    anew = {each.key for keys in (leased, unleased) for each in _misplaced(keys, staying)}

    def differs(wanted: SourceKey) -> bool:
        found = target.keys[wanted.key]
        lease = kept.get(wanted.lease) if wanted.lease else 0
        return (found.digest, found.lease) != (wanted.digest, lease)

    gone = [
        key
        for key in _only_in_target(copy, target)
        if permits.prune or target.keys[key].slot in target.own_slots
    ]
    return EtcdDifference(
        deleted=[*gone, *(key for key in target.keys if key in anew)],
        revoked=revoked,
        granted=sorted(copy.leases.keys() - kept.keys()),
        changed=[each for each in copy.keys if each.key not in anew and differs(each)],
        created=[each for each in copy.keys if each.key in anew],
    )


def kept_leases(copy: EtcdCopy, target: EtcdTarget) -> dict[int, int]:
    """The leases that the import has granted and that etcd still has, with the same time to live.
    Maps each lease's etcd id to the lease's slot.
    """
    own = (target.leases[each] for each in target.own_leases)
    return {
        each.alias: each.id for each in own if each.ttl_ms == 1000 * copy.leases.get(each.alias, 0)
    }


def _misplaced(keys: Sequence[SourceKey], found: Mapping[bytes, TargetKey]) -> Sequence[SourceKey]:
    """The etcd ``keys`` that must be created again to keep their order of creation: the tail
    starting at the first key that is missing from the cluster (``found``) or was created too early
    there. A key on a lease must not share a revision with an older key, or both keys would hold
    their lock.
    """
    revision = before = newest = 0
    for at, each in enumerate(keys):
        if each.created != revision:
            revision, before = each.created, newest
        earliest = before + 1 if each.lease else before
        if each.key not in found or found[each.key].created < earliest:
            return keys[at:]
        newest = max(newest, found[each.key].created)
    return ()


def _only_in_target(copy: EtcdCopy, target: EtcdTarget) -> list[bytes]:
    """The keys that only the cluster has. The cluster's own bookkeeping (such as the progress of
    other imports) and the keys of groups of partitions are left out, unless this import wrote them.
    """

    def is_own(key: str) -> bool:
        return is_note(key) or is_of_group(key, target.groups)

    others = target.keys.keys() - {each.key for each in copy.keys}
    return sorted(
        key
        for key in others
        if target.keys[key].slot in target.own_slots or not is_own(config_key(key) or "")
    )


def obstacles(
    copy: EtcdCopy, target: EtcdTarget, steps: EtcdDifference, permits: Permits
) -> Iterator[MoveObstacle]:
    """What the ``steps`` of an import from etcd would destroy without the user's consent, or leave
    unequal."""
    if copy.revision < target.revision and not permits.overwrite:
        why = f"is at revision {copy.revision}, and an earlier import read {target.revision}"
        yield MoveObstacle("etcd", why, "Run the same command again")
    for lease in steps.granted:
        if lease in target.leases and lease not in target.own_leases:
            why = "exists in the cluster, and was not granted by this import"
            advice = f"`trex lease revoke {target.leases[lease].id}` ends that lease, with its keys"
            yield MoveObstacle(f"lease {lease:x}", why, advice)
    for each in (*steps.changed, *steps.created):
        found = target.keys.get(each.key)
        if found and found.slot not in target.own_slots and not permits.overwrite:
            yield MoveObstacle(shown(each.key), f"is in the cluster, and {_NOT_OWN}", _OVERWRITE)
    if not permits.overwrite:
        for each in _deleted_by_others(copy, target, steps):
            why = "was deleted in the cluster since the last import"
            yield MoveObstacle(shown(each.key), why, _OVERWRITE)
    ending = {target.leases[each].id for each in steps.revoked}
    for key in sorted({*_only_in_target(copy, target)} - {*steps.deleted}):
        if target.keys[key].lease in ending:
            why = f"is on a lease that has ended in etcd, and {_NOT_OWN}"
            yield MoveObstacle(
                shown(key), why, "--prune deletes the keys that only the cluster has"
            )
        elif not permits.keep_others:
            yield MoveObstacle(shown(key), f"is only in the cluster, and {_NOT_OWN}", _OTHERS)


def _deleted_by_others(
    copy: EtcdCopy, target: EtcdTarget, steps: EtcdDifference
) -> Iterator[SourceKey]:
    """The keys that a finished import has copied, and that the cluster lacks although their lease
    has not ended."""
    kept = kept_leases(copy, target)
    for each in steps.created:
        was_copied = each.modified <= target.equal_revision
        if was_copied and each.key not in target.keys and (not each.lease or each.lease in kept):
            yield each


def held_leases(left_ms: Mapping[int, int]) -> Iterator[MoveObstacle]:
    """A reason to refuse the import from etcd for each lease that the import would end, although
    the holder may have moved to the cluster. ``left_ms`` has the time that each lease has left.
    """
    advice = (
        "Run it again when these leases have ended, as they do if nobody renews them. "
        "--overwrite ends them at once"
    )
    for lease, ms in left_ms.items():
        why = f"has ended in etcd, but its holder may renew it here. It has {ms // 1000} s left"
        yield MoveObstacle(f"lease {lease:x}", why, advice)


def over_quotas(
    copy: EtcdCopy, target: EtcdTarget, steps: EtcdDifference, used: Sequence[int]
) -> Iterator[MoveObstacle]:
    """The cluster's quotas that the ``steps`` of an import from etcd would exceed. ``used`` is the
    present use of each quota, as in a voter's status."""
    most = limits.lease_keys_max(target.level)
    for lease, count in copy.on_lease.items():
        if count > most:
            why = f"has {count} keys, and the limit is {most}"
            yield MoveObstacle(f"lease {lease:x}", why, CHANGE_THERE)
    written = (*steps.changed, *steps.created)
    replaced = (*steps.deleted, *(each.key for each in steps.changed))
    leases = len(steps.granted) - len(steps.revoked)
    size = sum(row_bytes_of(each.key, each.size) for each in written)
    size -= sum(target.keys[key].row_bytes for key in replaced)
    size += leases * (limits.ROW_BYTES + RECORD_LEASE_BYTES) + RECORD_BYTES
    keys = len(written) - len(replaced) + [target.record_slot, target.mark_slot].count(0)
    if not copy.is_whole:
        keys, size = copy.count, copy.row_bytes
        used = [0] * len(QUOTAS)
    growth = {"bytes": size, "keys": keys, "leases": leases}
    for quota, now in zip(QUOTAS, used, strict=False):
        if quota.name in growth and (needed := now + growth[quota.name]) > quota.limit:
            why = f"would need {needed} {quota.name}, and the limit is {quota.limit}"
            yield MoveObstacle("the cluster", why, CHANGE_THERE)
