"""Safely parses YAML into mappings, lists and strings.

Only the parser's low-level events are used. As a result, a tag cannot construct an object, scalars
stay exactly as they were written, and limits on nesting and aliases apply before those use up
memory or time.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final

import yaml

from trex_paxos.cli.keyfiles.values import EXPANDED_CHARS_MAX, Bare, FileFaultError, Table
from trex_paxos.runtime.system.files import DEPTH_MAX, TOO_DEEP, at_line

NODE_CHARS: Final = 64
"""The characters that each value counts toward the limit on expanding aliases, on top of the length
of the value's text."""
_NOTHING: Final = frozenset({"", "~", "null", "Null", "NULL"})
_TAG: Final = "tag:yaml.org,2002:"
_BARE_TAGS: Final = frozenset(f"{_TAG}{kind}" for kind in ("int", "float", "bool"))
_TAGS: Final = {None, "!", *_BARE_TAGS, *(f"{_TAG}{kind}" for kind in ("str", "map", "seq"))}


@dataclass
class _Open:
    """A table or list that is still being parsed. ``size`` counts aliases at their full size."""

    is_table: bool
    anchor: str | None = None
    parts: list[Any] = field(default_factory=list)
    size: int = NODE_CHARS

    @property
    def expects_name(self) -> bool:
        """True if the next part is the name of an entry in a table."""
        return self.is_table and len(self.parts) % 2 == 0


def documents(text: str) -> list[object]:
    """The documents in ``text``; an empty document is None. Raises :class:`FileFaultError` for YAML
    that is invalid or not supported."""
    # Without a final newline, the last value would lose its trailing line break.
    events = yaml.parse(
        text if text.endswith("\n") else f"{text}\n",
        Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader),
    )
    builder = _Builder()
    try:
        for event in events:
            builder.take(event)
    except FileFaultError as error:
        raise FileFaultError(f"line {event.start_mark.line + 1}: {error}") from error
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        problem = str(error.problem or error.context)
        raise FileFaultError(at_line(text, mark.line + 1, problem) if mark else problem) from error
    except yaml.reader.ReaderError as error:
        # Its position is in bytes or characters, depending on the loader.
        line = text.partition(chr(error.character))[0].count("\n") + 1
        problem = f"unacceptable character #x{error.character:04x}: {error.reason}"
        raise FileFaultError(at_line(text, line, problem)) from error
    return builder.open[0].parts


class _Builder:
    def __init__(self) -> None:
        self.open = [_Open(is_table=False)]
        self._anchors: dict[str, tuple[object, int]] = {}
        self._expanded = 0

    def take(self, event: Any) -> None:  # noqa: ANN401 - the package has no types
        if getattr(event, "tag", None) not in _TAGS:
            # No error quotes a tag or an alias, which may be a password without quotes.
            raise FileFaultError(
                "the type after `!` is not known. Values are text, so put this one in quotes"
            )
        match event:
            case yaml.MappingStartEvent() | yaml.SequenceStartEvent():
                if len(self.open) > DEPTH_MAX:
                    raise FileFaultError(TOO_DEEP)
                self._anchors.pop(event.anchor or "", None)
                self.open.append(_Open(isinstance(event, yaml.MappingStartEvent), event.anchor))
            case yaml.MappingEndEvent() | yaml.SequenceEndEvent():
                ended = self.open.pop()
                whole = _table(ended.parts) if ended.is_table else ended.parts
                self._add(whole, ended.size, ended.anchor)
            case yaml.ScalarEvent():
                if self.open[-1].expects_name and not event.style:
                    _check_unquoted_key(event.value)
                is_plain = event.tag is None and not event.style
                value = Bare(event.value) if is_plain or event.tag in _BARE_TAGS else event.value
                self._add(value, NODE_CHARS + len(value), event.anchor)
            case yaml.AliasEvent():
                self._add(*self._repeated(str(event.anchor)))
            case yaml.DocumentEndEvent():
                self._anchors.clear()
            case _:
                pass

    def _add(self, value: object, size: int, anchor: str | None = None) -> None:
        if anchor is not None:
            self._anchors[anchor] = value, size
        into = self.open[-1]
        is_name = into.expects_name
        if is_name and not isinstance(value, str):
            raise FileFaultError("found a list or table where a key was expected")
        is_null = not is_name and isinstance(value, Bare) and value in _NOTHING
        into.parts.append(None if is_null else value)
        into.size += size

    def _repeated(self, anchor: str) -> tuple[object, int]:
        if anchor not in self._anchors:
            raise FileFaultError(
                "the name after `*` does not refer to an anchor that is fully defined before it. "
                "If it is text, put it in quotes"
            )
        self._expanded += self._anchors[anchor][1]
        if self._expanded > EXPANDED_CHARS_MAX:
            raise FileFaultError(
                f"its aliases expand to too much text. The limit is {EXPANDED_CHARS_MAX >> 20} MiB"
            )
        return self._anchors[anchor]


def _check_unquoted_key(key: str) -> None:
    """No-break spaces are text in YAML, so a line that is indented with them leaves its table."""
    if key != key.strip():
        raise FileFaultError(
            f"the key {key!r} begins or ends with white space. Use ordinary spaces around it, or "
            "put the key in quotes"
        )


def _table(parts: list[Any]) -> Table:
    """Build a table from ``parts``, in which names and values alternate, and expand the merge keys
    (``<<``). The table's own entries win, then the entries of the first merged table."""
    own = []
    sources: list[object] = []
    for name, value in zip(parts[::2], parts[1::2], strict=True):
        if name == "<<" and isinstance(name, Bare):
            if sources:
                raise FileFaultError("<< appears twice in a table. Write <<: [*first, *second]")
            sources = value if isinstance(value, list) else [value]
        else:
            own.append((str(name), value))
    names = {name for name, _ in own}
    merged = []
    for source in sources:
        if not isinstance(source, Table):
            raise FileFaultError("<< must be followed by a table, or by a list of tables")
        merged += [pair for pair in source if pair[0] not in names]
        names.update(name for name, _ in source)
    return Table(merged + own)
