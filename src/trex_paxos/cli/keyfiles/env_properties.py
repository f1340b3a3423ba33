"""Reading ``.env`` files and Java's ``.properties``: one key and one value on each line.

``.env`` has no standard. Text that the shell, Docker Compose and dotenv would read in different
ways is refused, with the line number.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from trex_paxos.cli.keyfiles.values import EXPANDED_CHARS_MAX, FileFaultError

_GAP: Final = re.compile(r"\s*(?:#.*\s*)*")
_NAME: Final = re.compile(r"(?:export[ \t]+)?([\w./-]+)[ \t]*=")
_QUOTED: Final = re.compile(
    r"""[ \t]*(?:'([^']*)'|"([^"\\]*(?:\\[\s\S][^"\\]*)*)")[ \t]*(?:#.*)?$""", re.MULTILINE
)
_UNQUOTED: Final = re.compile(r"""(?![ \t]*["'`]).*""")
_VARIABLE: Final = r"\$\{(?P<name>\w+)\}|\$[{(A-Za-z_]"
_ENV_ESCAPES: Final = {"n": "\n", "r": "\r", "t": "\t", "\n": "", '"': '"', "\\": "\\", "$": "$"}

_BLANKS: Final = " \t\f"
_PROPERTY: Final = re.compile(r"((?:[^\\=: \t\f]|\\.)*)[ \t\f]*[=:]?[ \t\f]*(.*)")
_JAVA_ESCAPES: Final = {"n": "\n", "r": "\r", "t": "\t", "f": "\f"}


def env(text: str) -> Iterator[tuple[str, str]]:
    """The names and values of a ``.env`` file. ``${NAME}`` stands for the value from an earlier
    line. Raises :class:`FileFaultError` for invalid syntax or an unknown variable."""
    known: dict[str, str] = {}
    at = expanded = 0

    def fault(why: str) -> FileFaultError:
        line = text.count("\n", 0, at) + 1
        return FileFaultError(f"line {line}: {why}")

    def replaced(found: re.Match[str]) -> str:
        nonlocal expanded
        if found[0][0] == "\\":
            return _ENV_ESCAPES.get(found[0][1], found[0])
        if found["name"] not in known:
            raise fault(  # without the variable's name, which may be part of a password
                "a $ begins a variable, but only ${NAME} is supported, with a NAME from an earlier "
                "line. Write the value itself, or put it in single quotes to keep the $"
            )
        expanded += len(known[found["name"]])
        if expanded > EXPANDED_CHARS_MAX:
            limit = EXPANDED_CHARS_MAX >> 20
            raise fault(f"its variables expand to too much text. The limit is {limit} MiB")
        return known[found["name"]]

    while (gap := _GAP.match(text, at)) and (at := gap.end()) < len(text):
        if not (name := _NAME.match(text, at)):
            raise fault(
                "it is not NAME=VALUE. Put # before a comment, and quotes around a multi-line value"
            )
        if found := _QUOTED.match(text, name.end()):
            value = found[1] or re.sub(rf"\\[\s\S]|{_VARIABLE}", replaced, found[2] or "")
        elif found := _UNQUOTED.match(text, name.end()):
            value = re.split(r"[ \t]#", found[0], maxsplit=1)[0].strip(" \t")
            value = re.sub(_VARIABLE, replaced, value)
        else:
            raise fault("the quotes do not enclose the whole value. Use one pair of ' or \"")
        known[name[1]] = value
        yield name[1], value
        at = found.end()


def properties(text: str) -> Iterator[tuple[str, str]]:
    """The keys and values of a ``.properties`` file, as ``java.util.Properties`` reads them. Raises
    :class:`FileFaultError` for a section heading, an invalid escape, or a key that begins or ends
    with white space that is not escaped."""
    lines = enumerate(text.split("\n"), 1)
    for number, first in lines:
        parts = [first.lstrip(_BLANKS)]
        if parts[0][:1] in ("", "#", "!"):
            continue
        if re.fullmatch(r"\[[^=]*\]\s*", parts[0]):
            raise FileFaultError(
                f"line {number}: a .properties file has no sections. Write section.key = value"
            )
        while (len(parts[-1]) - len(parts[-1].rstrip("\\"))) % 2:
            parts[-1] = parts[-1][:-1]
            parts.append(next(lines, (0, ""))[1].lstrip(_BLANKS))
        found = _PROPERTY.fullmatch("".join(parts))
        assert found is not None, "the pattern matches any line"
        if re.search(r"\A\s|\s\Z", re.sub(r"\\.", "x", found[1])):  # such as a no-break space
            raise FileFaultError(
                f"line {number}: the key {found[1]!r} begins or ends with white space. Use "
                "ordinary spaces around it, or put a backslash before that character"
            )
        yield _unescaped(found[1], number), _unescaped(found[2], number)


def _unescaped(text: str, line: int) -> str:
    def replaced(found: re.Match[str]) -> str:
        if found[1] == "u":
            raise FileFaultError(
                f"line {line}: \\u needs four hexadecimal digits. Write \\\\ for a backslash"
            )
        return chr(int(found[1][1:], 16)) if found[1][1:] else _JAVA_ESCAPES.get(found[1], found[1])

    halves = re.sub(r"\\(u[0-9a-fA-F]{4}|.)", replaced, text)
    return halves.encode("utf-16-le", "surrogatepass").decode("utf-16-le", "surrogatepass")
