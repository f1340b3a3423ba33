"""The picture of the ring: which member owns which part of the token space.

Tokens run clockwise from the top. If the ranges are large enough to distinguish, each cell of the
outer band has the letter and colour of the member that owns the token at that angle. The next band
has the zone's digit, and the innermost band marks where the selected member holds data. Otherwise
the band shows the shares of members or zones, the largest first.
"""

from __future__ import annotations

import functools
import math
import string
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec
from rich.segment import Segment
from textual import events
from textual.geometry import Region
from textual.message import Message
from textual.strip import Strip
from textual.widget import Widget

from trex_paxos.dashboard.fmt import count, plural
from trex_paxos.dashboard.tui.placement import NOWHERE, SPACE, ShownRing, share
from trex_paxos.dashboard.tui.widgets.lines import OWNERS, cut, look
from trex_paxos.dashboard.tui.widgets.rows import line_of

LETTERS: Final = string.ascii_uppercase + string.ascii_lowercase
"""The letters for members. With more members than letters, no member gets a letter."""
NO_LETTER: Final = "·"
OTHERS: Final = "…"
"""The symbol for all members or zones that have no arc of their own."""
CROWDED: Final = 2
"""With more ranges than this for each cell of the band, shares are drawn instead."""
GROUPS_MAX: Final = 12
"""Maximum number of members or zones whose shares are drawn separately."""
ROWS_MIN: Final = 5
"""With fewer lines than this, no circle is drawn."""
WIDE_BAND_ROWS: Final = 13
"""From this height on, the outer band is two cells thick."""

Painted = tuple[str, str]
"""One character and its style."""


class _Spot(msgspec.Struct, frozen=True, gc=False):
    """A cell of a band: ``depth`` lines inside the circle, at ``turn`` of a full turn from the top,
    clockwise."""

    x: int
    y: int
    depth: int
    turn: float


@functools.lru_cache(maxsize=8)
def spots(width: int, height: int) -> tuple[_Spot, ...]:
    """The cells of the four outermost bands of the largest circle that fits this size.

    A cell is assumed to be twice as high as wide.
    """
    radius = min(height / 2, width / 4)
    found = []
    for y in range(height):
        for x in range(width):
            right, down = (x + 0.5 - width / 2) / 2, y + 0.5 - height / 2
            inside = radius - math.hypot(right, down)
            if 0 <= inside < 4:
                turn = math.atan2(right, -down) / math.tau % 1.0
                found.append(_Spot(x, y, int(inside), turn))
    return tuple(found)


class Letters:
    """Assigns a letter to each member that owns something, if there are enough letters.

    A member keeps the same letter.
    """

    def __init__(self) -> None:
        self._of: dict[str, str] = {}

    def give(self, members: Iterable[str]) -> None:
        """Assign letters to ``members``, and release the letters of all other members. If there are
        more members than letters, no member gets a letter."""
        wanted = sorted(members)
        kept = set(wanted)
        self._of = {name: letter for name, letter in self._of.items() if name in kept}
        if len(wanted) > len(LETTERS):
            self._of = {}
            return
        taken = set(self._of.values())
        free = (letter for letter in LETTERS if letter not in taken)
        for name in wanted:
            if name not in self._of:
                self._of[name] = next(free)

    def of(self, member: str) -> str:
        """The letter that stands for ``member`` in the ring's picture; NO_LETTER if there is
        none."""
        return self._of.get(member, NO_LETTER)

    def colour(self, member: str) -> str:
        """The style of ``member``."""
        letter = self._of.get(member)
        return "dim" if letter is None else colour(LETTERS.index(letter))


def colour(index: int) -> str:
    """The style of the owner with this index."""
    return f"owner-{index % OWNERS}"


class Group(msgspec.Struct, frozen=True):
    """One arc of a picture of shares.

    The arc is drawn with ``letter`` and ``style``, and ``name`` is the label in the legend.
    ``kind`` is "member", "zone" or "rest".
    """

    kind: str
    letter: str
    style: str
    name: str
    tokens: int


def crowded(placement: ShownRing, width: int, height: int) -> bool:
    """True if the ranges are too small to distinguish on a circle of this size."""
    cells = sum(spot.depth == 0 for spot in spots(width, height))
    return placement.ring.members > len(LETTERS) or placement.ring.tokens > CROWDED * cells


def groups(placement: ShownRing, letters: Letters) -> tuple[Group, ...]:
    """The shares of the ring to draw as arcs.

    With few members, each member has a share. Otherwise each zone has a share, or, if there is only
    one zone, each of the largest members. A last arc holds the rest.
    """
    owners = len(placement.holdings)
    if owners <= GROUPS_MAX:
        return tuple(
            Group("member", letters.of(name), letters.colour(name), name, placement.of(name).owned)
            for name in placement.by_share[:owners]
        )
    zones = placement.zones
    by_zone = len(zones) > 1
    if by_zone:
        largest: Sequence[str] = sorted(zones, key=lambda name: (-zones[name], name))[:GROUPS_MAX]
    else:
        largest = placement.by_share[:GROUPS_MAX]
    digits = zone_digits(placement)
    found = [
        Group(
            "zone" if by_zone else "member",
            digits.get(name, "0") if by_zone else LETTERS[at],
            colour(at),
            name,
            zones[name] if by_zone else placement.of(name).owned,
        )
        for at, name in enumerate(largest)
    ]
    rest = SPACE - sum(group.tokens for group in found)
    more = (len(zones) if by_zone else owners) - len(found)
    if rest and more:
        words = f"{count(more)} more {'zones' if by_zone else 'members'}"
        found.append(Group("rest", OTHERS, "dim", words, rest))
    return tuple(found)


def zone_digits(placement: ShownRing) -> dict[str, str]:
    """A digit for each zone, in order of name; "+" for those after the ninth."""
    names = sorted(name for name in placement.zones if name)
    return {name: str(at) if at < 10 else "+" for at, name in enumerate(names, 1)}


def paint(
    placement: ShownRing, letters: Letters, selected: str | None, width: int, height: int
) -> tuple[tuple[Painted, ...], ...]:
    """The ring drawn as a circle: ``height`` lines of ``width`` cells, each a character and a
    style. The ranges of the member ``selected`` are marked. If the ranges are too small to
    distinguish, shares are drawn instead. The picture is blank if there is too little room."""
    blank: Painted = (" ", "")
    field: list[list[Painted]] = [[blank] * width for _ in range(height)]
    ring = placement.ring
    if not ring.members:
        _write(field, ["the ring is empty", "no member is up"])
        return tuple(map(tuple, field))
    if height < ROWS_MIN or width < 2 * ROWS_MIN:
        return tuple(map(tuple, field))
    thick = 2 if height >= WIDE_BAND_ROWS else 1
    if crowded(placement, width, height):
        shares = groups(placement, letters)
        for spot in spots(width, height):
            if spot.depth < thick:
                group = _group_at(shares, int(spot.turn * SPACE))
                field[spot.y][spot.x] = (group.letter, group.style)
        _write(field, _words(placement, len(shares)), "dim")
        return tuple(map(tuple, field))
    digits = zone_digits(placement)
    zone_of = functools.cache(lambda name: _zone(placement, digits, name))
    for spot in spots(width, height):
        replicas = ring.replicas_at(min(SPACE - 1, int(spot.turn * SPACE)))
        owner = replicas[0]
        if spot.depth < thick:
            style = letters.colour(owner)
            field[spot.y][spot.x] = (letters.of(owner), style)
        elif spot.depth == thick and digits:
            field[spot.y][spot.x] = (zone_of(owner), "dim")
        elif spot.depth == thick + bool(digits) and selected in replicas:
            field[spot.y][spot.x] = ("●", "strong") if owner == selected else ("○", "dim")
    _write(field, _words(placement, 0), "dim")
    return tuple(map(tuple, field))


def _zone(placement: ShownRing, digits: dict[str, str], name: str) -> str:
    member = placement.state.members.get(name)
    return digits.get(member.zone or "", " ") if member else " "


def _group_at(shares: Sequence[Group], token: int) -> Group:
    for group in shares:
        token -= group.tokens
        if token < 0:
            return group
    return shares[-1]


def _words(placement: ShownRing, shares: int) -> list[str]:
    ring = placement.ring
    named = sum(1 for name in placement.zones if name)
    words = [
        plural(ring.members, "member"),
        plural(named, "zone") if named else "no zones",
        plural(ring.tokens, "token"),
        plural(min(ring.settings.replication_factor, ring.members), "copy", "copies"),
    ]
    return [*words, "", "shares"] if shares else words


def _write(field: list[list[Painted]], words: Sequence[str], style: str = "") -> None:
    """Write as many lines of ``words`` as fit into the empty middle of the picture."""
    height, width = len(field), len(field[0]) if field else 0
    while words and not all(
        _clear(field, *place, word) for place, word in _places(words, width, height)
    ):
        words = words[:-1]
    for (y, x), word in _places(words, width, height):
        for at, letter in enumerate(word):
            field[y][x + at] = (letter, style)


def _places(words: Sequence[str], width: int, height: int) -> list[tuple[tuple[int, int], str]]:
    top = (height - len(words)) // 2
    return [((top + at, (width - len(word)) // 2), word) for at, word in enumerate(words)]


def _clear(field: list[list[Painted]], y: int, x: int, word: str) -> bool:
    if not 0 <= y < len(field) or x < 0:
        return False
    around = field[y][max(0, x - 1) : x + len(word) + 1]
    return len(around) >= len(word) and all(letter == " " for letter, _ in around)


def legend(
    placement: ShownRing, letters: Letters, width: int, height: int, lines_max: int, columns: int
) -> tuple[tuple[tuple[str, str], ...], ...]:
    """The legend of the picture's letters or digits, in at most ``lines_max`` lines of ``columns``.
    If ranges are drawn, one more line explains the symbols. ``width`` and ``height`` are the size
    of the picture."""
    if not placement.ring.members:
        return ()
    if crowded(placement, width, height):
        entries = [
            (
                group.letter,
                group.style,
                f" {line_of(group.name) or 'no zone'} {share(group.tokens)}",
            )
            for group in groups(placement, letters)
        ]
    else:
        digits = zone_digits(placement)
        tokens = placement.zones
        entries = [
            (digit, "dim", f" {line_of(name)} {share(tokens[name])}")
            for name, digit in digits.items()
        ]
    lines: list[list[tuple[str, str]]] = [[]]
    used = 0
    for letter, style, words in entries:
        label = cut(words, columns - 3) + "  "
        if used + 1 + len(label) > columns + 2 and lines[-1]:
            if len(lines) == lines_max:
                break
            lines.append([])
            used = 0
        lines[-1] += [(letter, style), (label, "")]
        used += 1 + len(label)
    if not crowded(placement, width, height):
        lines.append([("A ● first owner · ○ copy · 1 zone", "dim")])
    return tuple(tuple(line) for line in lines if line)


class RingPicture(Widget):
    """Draws the ring as large as space allows. A click on the band selects an owner."""

    class Picked(Message):
        """The arc of ``member`` was clicked."""

        def __init__(self, member: str) -> None:
            super().__init__()
            self.member: Final = member

    def __init__(self) -> None:
        super().__init__()
        self.letters: Final = Letters()
        self._placement = NOWHERE
        self._selected: str | None = None
        self._lines: tuple[tuple[Painted, ...], ...] = ()
        self._painted: ShownRing | None = None
        self._drawn: tuple[object, ...] = ()
        self._shares: dict[tuple[str, str], Painted] = {}
        """While shares are drawn: the symbol and style of each group, by kind and name."""

    def show(self, placement: ShownRing, selected: str | None) -> None:
        """Show ``placement``, whose members were given letters; mark what ``selected`` holds. Only
        lines that changed are drawn."""
        self._placement = placement
        self._selected = selected
        before = self._lines
        self._paint()
        if len(before) != len(self._lines):
            self.refresh()
            return
        for y, (old, new) in enumerate(zip(before, self._lines, strict=True)):
            if old != new:
                self.refresh(Region(0, y, self.size.width, 1))

    def _paint(self) -> None:
        drawn = (self._selected, self.size)
        if self._painted is not self._placement or drawn != self._drawn:
            self._painted, self._drawn = self._placement, drawn
            self._shares = {}
            if crowded(self._placement, self.size.width, self.size.height):
                self._shares = {
                    (group.kind, group.name): (group.letter, group.style)
                    for group in groups(self._placement, self.letters)
                }
            self._lines = paint(
                self._placement, self.letters, self._selected, self.size.width, self.size.height
            )

    def on_resize(self) -> None:
        """Redraw the circle for the new size."""
        self._paint()
        self.refresh()

    def on_click(self, event: events.Click) -> None:
        """Post :class:`Picked` for the owner of the clicked arc."""
        offset = event.get_content_offset(self)
        size = self.size
        if offset is None or crowded(self._placement, size.width, size.height):
            return
        for spot in spots(size.width, size.height):
            if (spot.x, spot.y) == (offset.x, offset.y):
                replicas = self._placement.ring.replicas_at(int(spot.turn * SPACE))
                if replicas:
                    self.post_message(self.Picked(replicas[0]))

    def mark(self, member: str) -> Painted:
        """The symbol and style with which the picture draws the ranges of ``member``."""
        if not self._shares:
            return self.letters.of(member), self.letters.colour(member)
        row = self._placement.state.members.get(member)
        zone = (row.zone if row is not None else None) or ""
        own = self._shares.get(("member", member)) or self._shares.get(("zone", zone))
        return own or (OTHERS, "dim")

    def text(self) -> str:
        """The picture as plain text."""
        return "\n".join("".join(letter for letter, _ in line) for line in self._lines)

    def render_line(self, y: int) -> Strip:
        """Line ``y``, in runs of one style."""
        base = self.rich_style
        if y >= len(self._lines):
            return Strip.blank(self.size.width, base)
        segments: list[Segment] = []
        run, running = "", ""
        for letter, style in (*self._lines[y], ("", "end")):
            if style != running and run:
                segments.append(Segment(run, look(self, running)))
                run = ""
            run, running = run + letter, style
        return Strip(segments).adjust_cell_length(self.size.width, base)
