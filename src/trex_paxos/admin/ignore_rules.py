"""Works out which files a ``.dockerignore`` excludes, and where to insert a rule for private keys
without overriding the user's exceptions.

The last line that matches a file, or one of its parent directories, takes effect. A line that
begins with ``!`` is a *negation*, which lets the file into the image. Paths are relative to the
root of the build context.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

HEADING: Final = "# Private keys of TRex"
_SPECIAL: Final = re.compile(r"[][*\\\n\r+(){}|^\udc80-\udcff]")
"""What some builder does not take literally. Buildah passes ``+`` and ``(`` on to a regular
expression. Builders also differ in their escapes, but each of them knows ``?``."""
_STARS_IN_A_NAME: Final = re.compile(r"[^/]\*\*|\*\*[^/]")


def rule_for(path: Path) -> str:
    """The line that excludes ``path``."""
    return "/" + _SPECIAL.sub("?", str(path))


def has_rule(lines: Sequence[str], rule: str) -> bool:
    """True if ``rule`` is among ``lines``, or the user has negated it there."""
    wanted = _parts(rule)
    return any(_parts(line) in (wanted, ["**", wanted[-1]]) for line in lines)


def with_rule(lines: Sequence[str], rule: str, place: int) -> list[str]:
    """``lines`` with ``rule`` at the index ``place``, below TRex's heading."""
    new = [rule]
    if not _is_below_heading(lines, place):
        new = ["", HEADING, rule] if place else [HEADING, rule]
    return [*lines[:place], *new, *lines[place:]]


def excluding(lines: list[str], path: Path, guarded: Sequence[Path]) -> list[str]:
    """``lines`` with a rule for ``path``: before the first negation below it, so that the user's
    exception holds, and otherwise last. A rule is not moved if that lets in one of ``guarded``."""
    if any(_negates(line, path) for line in lines):
        return lines
    rule = rule_for(path)
    place = next((at for at, line in enumerate(lines) if _negates_below(line, path)), len(lines))
    if not has_rule(lines, rule):
        return with_rule(lines, rule, place)
    if has_rule(lines[:place], rule):
        return lines
    # 0.9.0 has put its rule last, where it overrules the exception.
    for at in range(place, len(lines)):
        if lines[at].strip() == rule and _is_below_heading(lines, at):
            moved = with_rule(lines[:at] + lines[at + 1 :], rule, place)
            if all(admitting(lines, key) for key in guarded if admitting(moved, key)):
                return moved
    return lines


def without_strays(lines: list[str], path: Path, keys: Sequence[Path]) -> list[str]:
    """``lines``, so that none of ``keys`` below ``path`` gets in by chance. The first rule for
    ``path`` cannot overrule a line like ``!**/*.toml`` that follows an exception."""
    meant = [
        line
        for line in lines
        if not line.strip().startswith("!") or _negates(line, path) or _negates_below(line, path)
    ]
    unwanted = [key for key in keys if key.is_relative_to(path) and not admitting(meant, key)]
    if any(admitting(lines, key) for key in unwanted):
        # The whole rule again, which also covers later holders, and then its exceptions.
        exceptions = [line for line in lines if _negates_below(line, path)]
        lines = with_rule(lines, rule_for(path), len(lines)) + exceptions
        # The user may have excluded a key inside an exception.
        lines += [rule_for(key) for key in unwanted if admitting(lines, key)]
    return lines


def admitting(lines: Sequence[str], file: Path) -> str | None:
    """The negation that lets ``file`` into the image, if there is one."""
    for line in map(str.strip, reversed(lines)):
        if _matches([*_parts(line), "**"], file.parts) or _may_admit(line, file):
            return line if line.startswith("!") else None
    return None


def _may_admit(line: str, file: Path) -> bool:
    """True if some builder may take ``line`` for a negation of ``file``. Builders differ on ``**``
    inside a name, as in ``!**.toml``. For Docker, that one matches in all folders."""
    if not (line.startswith("!") and _STARS_IN_A_NAME.search(line[1:].strip())):
        return False
    pattern = _for_fnmatch("/".join(_parts(line))).replace("**/", "*")
    return fnmatchcase(f"{file}/", f"{pattern}/*")  # its `*` also matches a slash


def _is_below_heading(lines: Sequence[str], place: int) -> bool:
    above = (line.strip() for line in reversed(lines[:place]) if not line.startswith("/"))
    return next(above, "") == HEADING


def _negates(line: str, path: Path) -> bool:
    """True if ``line`` is a negation that names ``path`` itself, in any spelling."""
    parts = _parts(line)
    return line.strip().startswith("!") and parts[-1] == path.name and _matches(parts, path.parts)


def _negates_below(line: str, folder: Path) -> bool:
    """True if ``line`` is a negation that names something inside ``folder``."""
    if not line.strip().startswith("!"):
        return False
    parts = _parts(line)
    for depth in range(1, len(parts)):
        name, inside = parts[depth - 1], parts[depth]
        # `!**/*.toml` and `!ops/*/*` reach the keys too, but were not written for them.
        is_by_chance = name == "**" or (name == "*" and "*" in inside)
        if not is_by_chance and _matches(parts[:depth], folder.parts):
            return True
    return False


def _parts(line: str) -> list[str]:
    return posixpath.normpath(line.strip().removeprefix("!").strip()).strip("/").split("/")


def _matches(pattern: Sequence[str], names: Sequence[str]) -> bool:
    if not pattern:
        return not names
    first, *rest = pattern
    if first == "**":
        return any(_matches(rest, names[skipped:]) for skipped in range(len(names) + 1))
    return bool(names) and fnmatchcase(names[0], _for_fnmatch(first)) and _matches(rest, names[1:])


def _for_fnmatch(pattern: str) -> str:
    """``pattern``, which has Go's syntax, in that of ``fnmatch``."""
    return re.sub(r"\\(.)", r"[\1]", pattern.replace("[^", "[!"))
