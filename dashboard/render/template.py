"""Makes the text of a file from a Jinja2 template and the state at one slot."""

from __future__ import annotations

import traceback
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from jinja2 import StrictUndefined, TemplateSyntaxError, Undefined
from jinja2.sandbox import SandboxedEnvironment

from trex_paxos.core.metadata.commands import BytesEntry, Change, ConfigEntry, Member
from trex_paxos.core.metadata.members.serving import serving_among
from trex_paxos.core.metadata.rings.ring import SETTING_PREFIX
from trex_paxos.core.metadata.rings.specs import RingSpecs, no_ring, ring_name_of
from trex_paxos.dashboard.render.members import Absent, TemplateMember
from trex_paxos.dashboard.render.silent_rings import SilentRings


class RenderError(Exception):
    """The file or its program is not up to date. The text says why."""


class Facts(NamedTuple):
    """The keys, members and named rings at one slot."""

    slot: int
    config: Mapping[str, ConfigEntry]
    members: Mapping[str, Member]
    rings: RingSpecs
    is_limited: bool = False
    """True if a limit on reading hides a part of the cluster. Only ``rings`` are then whole."""


class _Reads:
    """What a template has read. No other change can alter the text."""

    def __init__(self) -> None:
        self.keys: set[str] = set()
        self.lists_keys = False
        self.prefixes: set[str] = set()
        self.serving_rings: set[str] = set()


class _Keys(Mapping[str, object]):
    """The ``config`` of a template."""

    def __init__(self, entries: Mapping[str, ConfigEntry], reads: _Reads) -> None:
        self._entries = entries
        self._reads = reads

    def __contains__(self, key: object) -> bool:
        self._reads.keys.add(str(key))
        return key in self._entries

    def __getitem__(self, key: str) -> object:
        if key not in self:
            return StrictUndefined(f"there is no key {key!r}. Put the key, or give a default")
        entry = self._entries[key]
        if isinstance(entry, BytesEntry):
            return StrictUndefined(f"the value of {key!r} is not text in UTF-8")
        return entry.value

    def get(self, key: str, default: object = Undefined) -> object:
        return self[key] if key in self or default is Undefined else default

    def __iter__(self) -> Iterator[str]:
        self._reads.lists_keys = True
        return iter(sorted(self._entries))

    def __len__(self) -> int:
        self._reads.lists_keys = True
        return len(self._entries)

    def __repr__(self) -> str:
        return repr(dict(self))


class FileTemplate:
    """The template ``source``, which errors call ``name``. Raises :class:`RenderError`."""

    def __init__(self, source: str, name: str, *, allow_empty: bool = False) -> None:
        sandbox = SandboxedEnvironment(undefined=StrictUndefined, keep_trailing_newline=True)
        sandbox.policies["json.dumps_kwargs"] = {"sort_keys": True, "default": _for_json}
        sandbox.tests["none"] = lambda value: value is None or isinstance(value, Absent)
        try:
            self._template = sandbox.from_string(source)
        except TemplateSyntaxError as error:
            raise RenderError(f"{name}, line {error.lineno}: {error.message}") from error
        self._name = name
        self._allow_empty = allow_empty
        self._reads = _Reads()
        self._silent_rings = SilentRings()
        self.left_out: dict[str, str] = {}
        """The members that the last text lacks, each with the reason."""

    def depends_on(self, change: Change) -> bool:
        """True if ``change`` may alter the last result of :meth:`text`."""
        reads, key = self._reads, change.key
        if change.kind == "config":
            return reads.lists_keys or key in reads.keys or key.startswith(SETTING_PREFIX)
        return change.kind == "member" and key.startswith(tuple(reads.prefixes))

    def text(self, facts: Facts) -> bytes:
        """The content of the file. Raises :class:`RenderError`."""
        self._reads, self.left_out = _Reads(), {}
        while True:  # each further run has fewer members
            known = len(self.left_out)
            try:
                text = self._run(facts)
                if len(self.left_out) == known:
                    self._refuse_filtered_out(facts, text)
                    return text
            except Exception as error:  # a template can raise anything
                if len(self.left_out) == known:
                    raise RenderError(f"{self._place_of(error)}: {error}") from error

    def _refuse_filtered_out(self, facts: Facts, text: bytes) -> None:
        """A list is also empty if the template's own filter, say for a zone, leaves no member."""
        for ring in sorted(self._reads.serving_rings):
            without = None
            with suppress(Exception):  # a template that fails without members has used them
                without = self._run(facts, emptied_ring=ring)
            if without == text:
                self._refuse_empty(f"what the template takes from serving({ring!r})")

    def _run(self, facts: Facts, emptied_ring: str | None = None) -> bytes:
        def members(ring: str = "") -> list[TemplateMember]:
            return self._listed(self._ring(facts, ring), f"members({ring!r})")

        def serving(ring: str = "") -> list[TemplateMember]:
            if ring == emptied_ring:
                return []
            found = serving_among(self._ring(facts, ring)).members
            self._reads.serving_rings.add(ring)
            return self._listed(found, f"serving({ring!r})")

        config = _Keys(facts.config, self._reads)
        text = self._template.render(members=members, serving=serving, config=config)
        if not text.strip():
            self._refuse_empty("the text")
        return text.encode()

    def _ring(self, facts: Facts, ring: str) -> list[Member]:
        name, rings = "" if ring == "default" else ring, facts.rings
        if facts.is_limited and name not in rings:
            raise RenderError(
                f"the ring {name or 'default'!r} does not exist, or you may not read all of it. "
                "Check the name, and the --read-prefix of your certificate"
            )
        if name != "" and name not in rings:
            raise RenderError(no_ring(name))
        self._reads.prefixes.add(rings[name].prefix if name else "")
        found = [each for each in facts.members.values() if ring_name_of(rings, each.id) == name]
        return self._silent_rings.whole(name, found)

    def _listed(self, members: Iterable[Member], call: str) -> list[TemplateMember]:
        listed = [
            TemplateMember(member, partial(self.left_out.setdefault, member.id))
            for member in sorted(members, key=lambda member: member.id)
            if member.id not in self.left_out
        ]
        if not listed:
            self._refuse_empty(call)
        return listed

    def _refuse_empty(self, what: str) -> None:
        if not self._allow_empty:
            raise RenderError(f"{what} is empty. To write the file anyway, give --allow-empty")

    def _place_of(self, error: Exception) -> str:
        frames = traceback.extract_tb(error.__traceback__)
        lines = [frame.lineno for frame in frames if frame.filename == self._template.filename]
        return f"{self._name}, line {lines[-1]}" if lines else self._name


def _for_json(value: object) -> object:
    """What the filter ``tojson`` writes for a value that JSON does not know."""
    if isinstance(value, Absent):
        return None
    if isinstance(value, Undefined):
        return str(value)  # raises the error that names what is missing
    if isinstance(value, Mapping):
        return dict(value)
    raise TypeError(f"tojson cannot write a {type(value).__name__}. Put `| list` before it")
