"""The rules by which a bucket (a shard) moves between the groups (clusters) of a sharded service.

A move from group A to group B begins at the bucket's epoch e. Each step is one command. A step may
be delayed and repeated at will, and any admin may take any step. Two groups never serve the same
bucket, and no write is lost. A step takes effect only under its condition:

- BK1. *Freeze*, if A serves at e: A serves nothing of the bucket, keeps it, and notes B.
- BK2. *Install*, if B's epoch is below e + 1: B serves at e + 1, with the data of the frozen A.
- BK3. *Drop*, if A is frozen at e: A forgets the data, and keeps the epoch.
- BK4. *Refuse*, if B's epoch is below e + 1: B is refused at e + 1, so BK2 can never take effect.
- BK5. *Thaw*, if A is frozen at e: A serves at e + 2.

BK3 and BK5 may be sent only as :func:`last_step` says. This module is pure.
"""

from __future__ import annotations

import hashlib
from typing import Annotated, Final, Literal, TypeAlias

import msgspec

from trex_paxos.core.metadata.calls import BUCKETS, BucketPlace, BucketStep

PART_BYTES: Final = 512 << 10
"""A bucket's data moves in parts of this size."""

_Places: TypeAlias = Annotated[
    tuple[BucketPlace, ...], msgspec.Meta(min_length=BUCKETS, max_length=BUCKETS)
]


def data_hash() -> hashlib.blake2b:
    """A new hash for the digest of a bucket's data."""
    return hashlib.blake2b(digest_size=32)


class GroupTable(msgspec.Struct, frozen=True, array_like=True):
    """What one group of a sharded service knows about the buckets. The table is replicated.

    ``group`` is the group's own id, ``founders`` are the groups that shared the buckets at first,
    and ``places`` has each bucket's status and epoch at this group. A group that has not joined a
    set of groups has no ``founders``.
    """

    group: str = ""
    founders: tuple[str, ...] = ()
    places: _Places = (BucketPlace(),) * BUCKETS

    @property
    def set_id(self) -> str:
        """The id of the set of groups that share the buckets, or "" if this group is in no set."""
        hashed = hashlib.blake2b(" ".join(self.founders).encode(), digest_size=16)
        return hashed.hexdigest() if self.founders else ""

    def first_owner(self, bucket: int) -> str:
        """The id of the group that gets ``bucket`` when the buckets are first shared out."""
        return self.founders[bucket * len(self.founders) // BUCKETS]

    def with_place(self, bucket: int, place: BucketPlace) -> GroupTable:
        """A copy of this table in which ``bucket`` has the status and epoch ``place``."""
        places = (*self.places[:bucket], place, *self.places[bucket + 1 :])
        return GroupTable(self.group, self.founders, places)


class GroupReport(msgspec.Struct, frozen=True, array_like=True):
    """A group's table of buckets, and a description of the sharded class that the group runs.

    ``keys`` names the shard key of every method, with "" for a method without one. ``shape`` is
    equal for classes that write equal states as equal bytes, and is sent with each part of a moving
    bucket. ``stable_shape`` is a shape that does not depend on the feature level, and older
    versions do not report it.
    """

    table: GroupTable
    name: str
    level: int
    level_known: int
    shape: bytes
    keys: dict[str, str]
    stable_shape: bytes = b""
    versions: dict[str, str] = {}


class StepResult(msgspec.Struct, frozen=True, array_like=True):
    """A group's answer to a step of a bucket's move: the bucket's status and epoch there
    (``place``), and how many of the bucket's bytes have arrived.
    """

    place: BucketPlace
    received: int = 0


def founded(group: str, founders: tuple[str, ...]) -> GroupTable:
    """The first table of buckets of a ``group`` that joins a sharded service.

    One of the ``founders`` (the first groups) serves its share at epoch 1. Any other has no bucket.
    """
    table = GroupTable(group, founders)
    mine = (table.first_owner(bucket) == group for bucket in range(BUCKETS))
    places = tuple(BucketPlace("serving", 1) if each else BucketPlace() for each in mine)
    return GroupTable(group, founders, places)


def place_after(place: BucketPlace, step: BucketStep) -> BucketPlace:
    """A bucket's status and epoch at a group after ``step`` of a move.

    Returns ``place`` itself if the step has no effect.
    """
    epoch = step.epoch
    match step.step:
        case "freeze" if place.status == "serving" and place.epoch == epoch:  # BK1
            return BucketPlace("frozen", epoch, step.to)
        case "install" if place.epoch < epoch + 1:  # BK2
            return BucketPlace("serving", epoch + 1)
        case "drop" if place.status == "frozen" and place.epoch == epoch:  # BK3
            return BucketPlace("dropped", epoch, place.to)
        case "refuse" if place.epoch < epoch + 1:  # BK4
            return BucketPlace("refused", epoch + 1)
        case "thaw" if place.status == "frozen" and place.epoch == epoch:  # BK5
            return BucketPlace("serving", epoch + 2)
        case _:
            return place


def last_step(epoch: int, seen: BucketPlace) -> Literal["drop", "thaw"] | None:
    """The step that ends a bucket's move from ``epoch`` at the sending group.

    ``seen`` is the bucket's status and epoch at the receiver. Returns "drop" (delete the old copy)
    if the bucket has arrived, "thaw" (serve it again) if it was refused, and None while the move is
    undecided.
    """
    if seen.epoch <= epoch:
        return None
    return "thaw" if seen.status == "refused" and seen.epoch == epoch + 1 else "drop"
