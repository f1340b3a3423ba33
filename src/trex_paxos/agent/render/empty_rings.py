"""Decides what a file lists for a ring that has no member to list, unless ``allow_empty`` is set.

A ring may be empty only because its servers cannot reach the voters, so it keeps its *last
members*, from which the file was last rendered (see also ``expired``). The rest of the file stays
up to date.

- A last member that is now on standby is dropped, even if that leaves none, because a demoted
  primary must get no requests. It stays only if the template or ``check`` rejects the empty list.
- A ring without last members is listed as empty, but only a ``check`` can show that the file is
  still valid. Without one, the whole file is kept. It is also kept after a restore, when it may be
  the only list of the servers.
- A file without a record of its members may be the only list of the servers too. It is kept while
  any of its rings is empty, whatever the ``check`` would say.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache
from typing import NamedTuple, TypeAlias

from trex_paxos.agent.render.options import IdleRingError, RenderError
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.marks import Cause, marks_of
from trex_paxos.core.metadata.members.serving import serving_among

Rings: TypeAlias = Mapping[str, Sequence[Member]]
Select: TypeAlias = Callable[[Sequence[Member]], Sequence[Member]]
"""Picks the members that a template lists from all members of a ring."""


class EmptyRing(NamedTuple):
    """A ring for which the text uses ``members`` in place of the current ones."""

    problem: RenderError
    members: Sequence[Member]
    lists_none: bool
    is_restored: bool
    """True if the ring waits for its members after a restore."""


class OldFile(NamedTuple):
    """The file that a new text would replace. ``text`` is None if it does not exist."""

    text: bytes | None
    has_check: bool


class EmptyRings:
    """The empty rings of one text. ``recall`` returns the rings that the file was last rendered
    from (None without a record), and may block. Without it, an empty ring is an error. With
    ``keeps_standby``, a ring keeps its members on standby if it has no others."""

    def __init__(
        self, recall: Callable[[], Rings | None] | None = None, *, keeps_standby: bool = False
    ) -> None:
        self._recall = recall and cache(recall)
        self._keeps_standby = keeps_standby
        self.rings: dict[str, EmptyRing] = {}
        self.unusable: dict[str, str] = {}
        """The rings that have members, of which the template lists none, each with the reason."""
        self.has_dropped_all = False
        """True if all the last members of a ring were dropped, which ``keeps_standby`` undoes."""

    @property
    def members(self) -> dict[str, Sequence[Member]]:
        """The members that stand in for each ring."""
        return {name: ring.members for name, ring in self.rings.items()}

    @property
    def without_members(self) -> set[str]:
        """The rings that the text lists as empty."""
        return {name for name, ring in self.rings.items() if ring.lists_none}

    @property
    def without_last_members(self) -> set[str]:
        """The rings that are listed as empty, but not because their members are on standby."""
        return {
            name
            for name in self.without_members
            if not any(map(_is_on_standby, self.rings[name].members))
        }

    def holds_file(self, old: OldFile) -> bool:
        """True if the text must not replace the file, because of a ring without last members."""
        rings = self.without_last_members
        is_held = not old.has_check or self._is_unrecorded(old)
        return any(is_held or self.rings[name].is_restored for name in rings)

    def _is_unrecorded(self, old: OldFile) -> bool:
        # An empty file lists no server, and may only have been made to set its mode.
        return bool(old.text and self.rings and self._recall and self._recall() is None)

    def learn(self, unusable: Mapping[str, str]) -> bool:
        """Treat these rings as empty. False if that cannot help, because their last members are
        unusable too, or the file has no record. The template itself is then likely to be wrong."""
        if not self._recall or not self._recall() or unusable.keys() & self.unusable:
            return False
        self.unusable.update(unusable)
        return True

    def stand_in(
        self,
        ring: str,
        current: Sequence[Member],
        select: Select,
        problem: RenderError,
        *,
        is_restored: bool,
    ) -> Sequence[Member]:
        """What to list for ``ring``, which has ``problem`` and the members ``current``."""
        if not self._recall:
            raise problem
        last = (self._recall() or {}).get(ring, [])
        on_standby = {member.id: member for member in current if _is_on_standby(member)}
        served = serving_among(last).members
        if demoted := [on_standby[member.id] for member in served if member.id in on_standby]:
            # In an unusable ring, the template may filter out all the others.
            others = [m for m in served if m.id not in on_standby and ring not in self.unusable]
            if others or not self._keeps_standby:
                # The demoted members are recorded as such, so they do not return when they leave.
                last = others + demoted
                self.has_dropped_all |= not others
        listed = select(last)
        self.rings[ring] = EmptyRing(problem, last, lists_none=not listed, is_restored=is_restored)
        return listed

    def problem(self) -> RenderError | None:
        """What to report after the text was written; None if no ring is empty."""
        whys = [
            f"the file lists {'no members' if ring.lists_none else 'the last members'} of the ring "
            f"{name or 'default'!r}, because {ring.problem}"
            for name, ring in sorted(self.rings.items())
        ]
        return self._kind("; ".join(whys)) if whys else None

    def refusal(
        self, error: RenderError | None, rings_in_file: Collection[str], old: OldFile
    ) -> RenderError:
        """Why a text with rings without last members is not written. ``error`` is how the template
        or the check has failed; None stands for :meth:`holds_file`. The result is an
        :class:`IdleRingError` only if no other ring of ``rings_in_file`` is held up."""
        empty = self.without_last_members
        name = max(sorted(empty), key=lambda name: self.rings[name].is_restored)
        ring = self.rings[name]
        why = f"{ring.problem}. The ring has no last members to keep"
        if self._is_unrecorded(old) and not ring.is_restored:
            # No advice to set allow_empty, which would also empty the file in every later outage.
            why = (
                f"the ring {name or 'default'!r} is empty, and TRex has no record of the members "
                "in the existing file, which may list working servers. Start the ring's members. "
                "If the ring is meant to be empty, move the file away"
            )
            if error:
                why += f", and correct this failure with an empty list: {error}"
            elif not old.has_check:
                why += ", and add a check that accepts an empty list"
        elif error:
            why += f", and this failed with an empty list: {error}"
        elif not ring.is_restored:
            why += ", and there is no check that could accept an empty list"
        kind = self._kind if empty.issuperset(rings_in_file) else RenderError
        return kind(why)

    @property
    def _kind(self) -> type[RenderError]:
        is_idle = all(isinstance(ring.problem, IdleRingError) for ring in self.rings.values())
        return IdleRingError if is_idle else RenderError


def _is_on_standby(member: Member) -> bool:
    marks = marks_of(member)
    return marks is not None and marks.cause is Cause.STANDBY
