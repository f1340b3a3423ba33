"""Makes the text of a file from a Jinja2 template and the state at one slot."""

from __future__ import annotations

import os
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from difflib import get_close_matches
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

from jinja2 import StrictUndefined, Template, TemplateSyntaxError, Undefined, meta, nodes
from jinja2.sandbox import SandboxedEnvironment
from msgspec.structs import replace

from trex_paxos.core.metadata.commands import BytesEntry, Change, ConfigEntry, Member
from trex_paxos.core.metadata.members.conditions import condition_of
from trex_paxos.core.metadata.members.restoring import is_missed
from trex_paxos.core.metadata.members.serving import serving_among
from trex_paxos.core.metadata.rings.ring import SETTING_PREFIX
from trex_paxos.core.metadata.rings.specs import RingSpecs, no_ring, ring_name_of
from trex_paxos.render.members import Roster, TemplateMember
from trex_paxos.render.options import RESTORED, FileOptions, IdleRingError, RenderError
from trex_paxos.render.origins import Absent, Origin, TracingSandbox, traced
from trex_paxos.render.parsing import PARSERS, ROSTER, key_text, uses_parsers
from trex_paxos.render.silent_rings import SilentRings
from trex_paxos.render.words import FILTERS, UnsafeText
from trex_paxos.runtime.files import read_file

TEMPLATE_BYTES_MAX: Final = 4 << 20
NAMES: Final = ("members", "serving", "rings", "config", "keys", "var")
"""What a template is given."""
Sandbox = TypeVar("Sandbox", bound=SandboxedEnvironment)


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
        self.mistaken_keys: set[str] = set()
        self.key_prefixes = {SETTING_PREFIX}
        self.prefixes: set[str] = set()
        self.serving_rings: set[str] = set()
        self.rings: dict[str, Sequence[Member]] = {}


class _Keys(Mapping[str, object]):
    """The keys that begin with ``prefix``, by the rest of their names."""

    def __init__(self, entries: Mapping[str, ConfigEntry], reads: _Reads, prefix: str) -> None:
        self._entries = entries
        self._reads = reads
        self._prefix = str(prefix)

    def __contains__(self, name: object) -> bool:
        key = f"{self._prefix}{name}"
        self._reads.keys.add(key)
        return key in self._entries

    def __getitem__(self, name: str) -> object:
        key = f"{self._prefix}{name}"
        if name not in self:
            return StrictUndefined(
                f"there is no key {key!r}. Create the key, or give it a default in the template"
            )
        entry = self._entries[key]
        if isinstance(entry, BytesEntry):
            return StrictUndefined(f"the value of {key!r} is not text in UTF-8")
        return key_text(key, entry.value, self._reads.mistaken_keys)

    def get(self, key: str, default: object = Undefined) -> object:
        return self[key] if key in self or default is Undefined else default

    def __iter__(self) -> Iterator[str]:
        self._reads.key_prefixes.add(self._prefix)
        keys = sorted(key for key in self._entries if key.startswith(self._prefix))
        return (key.removeprefix(self._prefix) for key in keys)

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __repr__(self) -> str:
        return repr(dict(self))


class _Variables(dict[str, object]):
    """The ``var`` of a template."""

    def __init__(self, values: Mapping[str, str], flag: str) -> None:
        for name, value in values.items():
            self[name] = traced(value, Origin(f"the variable {name!r}"))
        self._flag = flag

    def __missing__(self, name: str) -> Undefined:
        return StrictUndefined(f"there is no variable {name!r}. Set it with {self._flag}")

    def get(self, name: str, default: object = Undefined) -> object:
        return self[name] if name in self or default is Undefined else default


def load_template(options: FileOptions, source: str | None = None) -> FileTemplate:
    """The template of ``options``, or ``source`` in its place. Raises :class:`RenderError`."""
    path = options.template
    return FileTemplate(
        _read(path) if source is None else source,
        str(path),
        allow_empty=options.allow_empty,
        var=options.var,
        spell=options.spell,
    )


def check_names(path: Path) -> None:
    """Raise :class:`RenderError` unless the template compiles, and reads only names that exist."""
    source = _read(path)
    tree = _compiled(source, str(path)).environment.parse(source)
    uses = list(tree.find_all(nodes.Name))
    # Jinja2 also reports a name that the template defines inside an `if`.
    known = {*NAMES, *(use.name for use in uses if use.ctx == "store")}
    known.update(macro.name for macro in tree.find_all(nodes.Macro))
    unknown = meta.find_undeclared_variables(tree) - known
    for use in uses:
        if use.name in unknown:
            nearest = get_close_matches(use.name, known, n=1)
            advice = f"Did you mean {nearest[0]}?" if nearest else f"Use one of: {', '.join(NAMES)}"
            raise RenderError(f"{path}, line {use.lineno}: {use.name!r} is unknown. {advice}")


def _read(path: Path) -> str:
    try:
        return read_file(path, TEMPLATE_BYTES_MAX).decode("utf-8-sig")
    except OSError as error:
        raise RenderError(f"{path} cannot be read: {error.strerror or error}") from error
    except UnicodeDecodeError:
        raise RenderError(f"{path} is not text in UTF-8") from None


def _sandbox(kind: type[Sandbox]) -> Sandbox:
    sandbox = kind(undefined=StrictUndefined, keep_trailing_newline=True)
    sandbox.policies["json.dumps_kwargs"] = {"sort_keys": True, "default": _for_json}
    sandbox.tests["none"] = lambda value: value is None or isinstance(value, Absent)
    sandbox.filters.update(FILTERS | PARSERS)
    return sandbox


def _compiled(source: str, name: str) -> Template:
    sandbox = _sandbox(SandboxedEnvironment)
    try:
        tree = sandbox.parse(source)
        if uses_parsers(tree):  # no other template needs to pay for the tracing
            return _sandbox(TracingSandbox).template_of(tree)
        return sandbox.from_string(source)
    except TemplateSyntaxError as error:
        why = f"{name}, line {error.lineno}: {error.message}".removesuffix(".")
        raise RenderError(f"{why}. Templates use Jinja2 syntax") from error
    except (SyntaxError, RecursionError) as error:  # Python's own limits
        raise RenderError(f"{name} cannot be compiled: {error}") from error


class FileTemplate:
    """The template ``source``, which errors call ``name``. Raises :class:`RenderError`."""

    def __init__(
        self,
        source: str,
        name: str,
        *,
        allow_empty: bool = False,
        var: Mapping[str, str] | None = None,
        spell: Callable[[str], str] = str,
    ) -> None:
        self._template = self._newest = _compiled(source, name)
        self.source: Final = source
        self._var = var or {}
        self._name = name
        self._spell = spell
        self._allow_empty = allow_empty
        self._reads = _Reads()
        self._silent_rings = SilentRings()
        self._roster = Roster()
        self._by_ring: dict[str, list[Member]] = {}
        self._idle_ring = ""
        self._stand_ins: dict[str, Sequence[Member]] = {}
        """The members that idle rings get in a text that is only compared."""
        self._missed: dict[str, dict[str, Member]] = {}
        """By ring, the members that are missed since a restore; none while the ring serves."""

    @property
    def rings(self) -> Mapping[str, Sequence[Member]]:
        """The rings that the last text is made of."""
        return self._reads.rings

    @property
    def left_out(self) -> dict[str, str]:
        """The members that the last text lacks, each with the reason."""
        return self._roster.left_out

    @property
    def mistaken_keys(self) -> set[str]:
        """The keys that say false, but that the last text has taken for true."""
        return self._reads.mistaken_keys

    @property
    def has_only_restored_rings(self) -> bool:
        """True if ``allow_empty`` must not let the last text replace a file. With any other ring
        in the file it must, or that ring's servers would get out of date."""
        return self._allow_empty and bool(self.rings) and all(map(self._missed.get, self.rings))

    def text_at_backup(self, facts: Facts) -> bytes | None:
        """The text if the missed members were up; None if the template then fails."""
        reads = self._reads
        for ring, members in self.rings.items():
            self._stand_ins[ring] = [
                replace(each, state="up") if each.id in self._missed[ring] else each
                for each in members
            ]
        try:
            return self.text(facts)
        except RenderError:
            return None
        finally:
            self._reads, self._stand_ins = reads, {}

    def read_again(self, path: Path) -> None:
        """Make the next text from the template at ``path``. Raises :class:`RenderError`."""
        if not os.path.isfile(path):  # noqa: PTH113 - it raises nothing
            raise RenderError(f"{path} is missing, or is a pipe, which can be read only once")
        self._newest = _compiled(_read(path), self._name)

    def depends_on(self, change: Change) -> bool:
        """True if ``change`` may alter the last result of :meth:`text`."""
        reads, key = self._reads, change.key
        if change.kind == "config":
            return key in reads.keys or key.startswith(tuple(reads.key_prefixes))
        return change.kind == "member" and key.startswith(tuple(reads.prefixes))

    def text(self, facts: Facts) -> bytes:
        """The content of the file. Raises :class:`RenderError`."""
        self._template = self._newest  # another thread may call read_again meanwhile
        self._reads, self._roster, self._by_ring = _Reads(), Roster(), {}
        while True:  # each further run has fewer members
            known = len(self.left_out)
            try:
                text = self._run(facts)
                if len(self.left_out) == known:
                    self._refuse_filtered_out(facts, text)
                    return text
            except Exception as error:  # a template can raise anything
                if len(self.left_out) == known:
                    self._blame_member(str(error))
                if len(self.left_out) == known:
                    kind = IdleRingError if isinstance(error, IdleRingError) else RenderError
                    raise kind(f"{self._place_of(error)}: {error}") from error

    def _blame_member(self, error: str) -> None:
        """Leave a member out if ``error`` names a type that only a member's text can have."""
        if UnsafeText.__name__ in error:
            self._roster.leave_out_last()  # Python has refused its text for a string
            return
        for kind, origin in self._roster.last_parsed.items():
            if kind in error:
                origin.refuse("has JSON of a different type than the template needs")
                return

    def differs_only_in_idle_rings(
        self, facts: Facts, kept: bytes | None, rings: Mapping[str, Sequence[Member]]
    ) -> bool:
        """After an :class:`IdleRingError`: true if the text would still be ``kept``, had the idle
        rings the members that they have in ``rings``. Then no other change is missing."""
        try:
            while self._idle_ring not in self._stand_ins:  # each further run has another ring
                self._stand_ins[self._idle_ring] = rings.get(self._idle_ring, [])
                with suppress(RenderError):
                    if self.text(facts) == kept:
                        return True
            # Without a record of its rings, a file is trusted only if all of them are idle.
            return all(each in self._stand_ins and each not in rings for each in self.rings)
        finally:
            self._stand_ins = {}

    def _refuse_filtered_out(self, facts: Facts, text: bytes) -> None:
        """A list is also empty if the template's own filter, say for a zone, leaves no member."""
        if self._allow_empty:
            return
        for ring in sorted(self._reads.serving_rings - self._stand_ins.keys()):
            without = None
            with suppress(Exception):  # a template that fails without members has used them
                without = self._run(facts, emptied_ring=ring)
            if without == text:
                self._refuse_empty(f"the template's output for serving({ring!r})")

    def _run(self, facts: Facts, emptied_ring: str | None = None) -> bytes:
        def members(ring: str = "") -> list[TemplateMember]:
            return self._listed(self._ring(facts, ring), f"members({ring!r})", ring)

        def serving(ring: str = "") -> list[TemplateMember]:
            if ring == emptied_ring:
                return []
            everybody = self._ring(facts, ring)
            self._reads.serving_rings.add(ring)
            return self._listed(serving_among(everybody).members, f"serving({ring!r})", ring)

        def keys(prefix: str) -> _Keys:
            return _Keys(facts.config, self._reads, prefix)

        text = self._template.render(
            {ROSTER: self._roster},
            members=members,
            serving=serving,
            rings=lambda: list(facts.rings),
            config=keys(""),
            keys=keys,
            var=_Variables(self._var, self._spell("--var")),
        )
        if not text.strip():
            self._refuse_empty("the text")
        return text.encode()

    def _ring(self, facts: Facts, ring: str) -> Sequence[Member]:
        name, rings = "" if ring == "default" else ring, facts.rings
        if facts.is_limited and name not in rings:
            raise RenderError(
                f"the ring {name or 'default'!r} does not exist, or you are not allowed to read "
                "all of it. Check the name, and the --read-prefix of your certificate"
            )
        if name != "" and name not in rings:
            raise RenderError(no_ring(name))
        self._reads.prefixes.add(rings[name].prefix if name else "")
        if not self._by_ring:
            for member in facts.members.values():
                self._by_ring.setdefault(ring_name_of(rings, member.id), []).append(member)
        found = self._by_ring.get(name, [])
        if ring not in self.rings:  # once for each text
            self._missed[ring] = _missed_among(found, self._missed.get(ring, {}))
        whole = self._silent_rings.whole(name, found)
        self._reads.rings[ring] = self._stand_ins.get(ring, whole)
        return self._reads.rings[ring]

    def _listed(self, members: Sequence[Member], call: str, ring: str) -> list[TemplateMember]:
        listed = [
            TemplateMember(member, self._roster)
            for member in sorted(members, key=lambda member: member.id)
            if member.id not in self.left_out
        ]
        if ring in self._stand_ins:
            return listed
        if not listed:
            is_idle = not members and not any(map(_is_meant_to_serve, self.rings[ring]))
            if is_idle:
                self._idle_ring = ring
                if self._missed[ring] and not self._allow_empty:
                    raise IdleRingError(f"{call} is empty. {RESTORED}")
            self._refuse_empty(call, IdleRingError if is_idle else RenderError)
        return listed

    def _refuse_empty(self, what: str, kind: type[RenderError] = RenderError) -> None:
        if not self._allow_empty:
            why = f"{what} is empty"
            if self.left_out:
                member, cause = min(self.left_out.items())
                why += f". Members were left out, such as {member!r}: {cause}"
                why += ". Correct the members or the template"
            raise kind(why + self._spell(". To write the file anyway, use --allow-empty"))

    def _place_of(self, error: Exception) -> str:
        frames = traceback.extract_tb(error.__traceback__)
        lines = [frame.lineno for frame in frames if frame.filename == self._template.filename]
        return f"{self._name}, line {lines[-1]}" if lines else self._name


def _missed_among(ring: Sequence[Member], before: Mapping[str, Member]) -> dict[str, Member]:
    missed = {each.id: each for each in ring if is_missed(each, before.get(each.id))}
    return {} if missed and serving_among(ring).members else missed


def _is_meant_to_serve(member: Member) -> bool:
    return condition_of(member).why in ("silent", "failing", "standby")


def _for_json(value: object) -> object:
    """What the filter ``tojson`` writes for a value that JSON does not know."""
    if isinstance(value, Absent):
        return None
    if isinstance(value, Undefined):
        return str(value)  # raises the error that names what is missing
    if isinstance(value, UnsafeText):
        return str(value)  # leaves the member out
    if isinstance(value, Mapping):
        return dict(value)
    raise TypeError(f"tojson cannot write a {type(value).__name__}. Put `| list` before it")
