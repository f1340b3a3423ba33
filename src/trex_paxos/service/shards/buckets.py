"""The rules by which a bucket moves between groups.

A move from group A to group B begins at the bucket's epoch e. Each step is one command. A step may
be delayed and repeated at will, and any admin may take any step. Two groups never serve the same
bucket, and no write is lost.

==========  ==  ==========================  =====================================================
step        at  takes effect only if        effect
==========  ==  ==========================  =====================================================
S1 freeze   A   A serves at e               A serves nothing of the bucket, keeps it, and notes B
S2 install  B   B's epoch is below e + 1    B serves at e + 1, with the data of the frozen A
S3 drop     A   A is frozen at e            A forgets the data, and keeps the epoch
S4 refuse   B   B's epoch is below e + 1    B is refused at e + 1, so S2 can never take effect
S5 thaw     A   A is frozen at e            A serves at e + 2
==========  ==  ==========================  =====================================================

S3 and S5 may be sent only as :func:`last_step` says. This module is pure.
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
    """What a group's replicated state says about the shards.

    ``group`` is the group's own id, ``founders`` are the groups that shared the buckets at first,
    and ``places`` has the place of each bucket. A group in no set has no ``founders``.
    """

    group: str = ""
    founders: tuple[str, ...] = ()
    places: _Places = (BucketPlace(),) * BUCKETS

    @property
    def set_id(self) -> str:
        """The id of the set of groups, or "" if this group is in no set."""
        hashed = hashlib.blake2b(" ".join(self.founders).encode(), digest_size=16)
        return hashed.hexdigest() if self.founders else ""

    def first_owner(self, bucket: int) -> str:
        """The founder that ``bucket`` is given to."""
        return self.founders[bucket * len(self.founders) // BUCKETS]

    def with_place(self, bucket: int, place: BucketPlace) -> GroupTable:
        """This table with one place replaced."""
        places = (*self.places[:bucket], place, *self.places[bucket + 1 :])
        return GroupTable(self.group, self.founders, places)


class GroupReport(msgspec.Struct, frozen=True, array_like=True):
    """A group's table, and a description of the group's class (see ``definition.Service``).

    ``keys`` has every method, with "" for a method without a key. ``shape`` is the shape that the
    parts of a bucket carry. ``stable_shape`` does not depend on the feature level, and older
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
    """The place of a bucket after a step, and how many of the bucket's bytes an install has
    gathered.
    """

    place: BucketPlace
    received: int = 0


def founded(group: str, founders: tuple[str, ...]) -> GroupTable:
    """The table of a group that joins a set.

    A founder serves its share of the buckets at epoch 1.
    """
    table = GroupTable(group, founders)
    mine = (table.first_owner(bucket) == group for bucket in range(BUCKETS))
    places = tuple(BucketPlace("serving", 1) if each else BucketPlace() for each in mine)
    return GroupTable(group, founders, places)


def place_after(place: BucketPlace, step: BucketStep) -> BucketPlace:
    """The place after ``step``; ``place`` itself if the step has no effect."""
    epoch = step.epoch
    match step.step:
        case "freeze" if place.status == "serving" and place.epoch == epoch:  # S1
            return BucketPlace("frozen", epoch, step.to)
        case "install" if place.epoch < epoch + 1:  # S2
            return BucketPlace("serving", epoch + 1)
        case "drop" if place.status == "frozen" and place.epoch == epoch:  # S3
            return BucketPlace("dropped", epoch, place.to)
        case "refuse" if place.epoch < epoch + 1:  # S4
            return BucketPlace("refused", epoch + 1)
        case "thaw" if place.status == "frozen" and place.epoch == epoch:  # S5
            return BucketPlace("serving", epoch + 2)
        case _:
            return place


def last_step(epoch: int, seen: BucketPlace) -> Literal["drop", "thaw"] | None:
    """The step that ends a move from ``epoch``, given the bucket's place ``seen`` at the receiver.

    None while the move is undecided.
    """
    if seen.epoch <= epoch:
        return None
    return "thaw" if seen.status == "refused" and seen.epoch == epoch + 1 else "drop"
