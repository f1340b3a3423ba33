"""Reads and writes the files that a user specifies, with size limits and advice on permission
errors.

``-`` means standard input or standard output. A pipe or a device is read or written directly, and
only once. If a file breaks one of this module's rules, such as a size limit, the result is an
``OSError`` with the reason in ``strerror``, just as for a file that cannot be opened.
"""

from __future__ import annotations

import errno
import fcntl
import io
import os
import pwd
import re
import shlex
import stat
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import BinaryIO, Final

from trex_paxos.runtime.system.portable import IS_LINUX, sync_file

STANDARD: Final = "-"
SETTINGS_BYTES_MAX: Final = 4 << 20
"""Maximum size of a cluster file, and of a file of certificates, keys or tokens."""
COPY_BYTES_MAX: Final = 1 << 30
"""Maximum size of the temporary copy of a pipe."""
DEPTH_MAX: Final = 100
"""Maximum nesting of tables and lists."""
TOO_DEEP: Final = f"it is nested too deeply. The limit is {DEPTH_MAX} levels"

_PIECE_BYTES: Final = 1 << 20
_LINKS_MAX: Final = 40
_STORED: Final = (stat.S_IFREG, stat.S_IFDIR)
_STRINGS_AND_COMMENTS: Final = (
    r'"""[^"\\]*(?:(?:\\[\s\S]|"(?!""))[^"\\]*)*"{0,5}'
    r"|'''[^']*(?:'(?!'')[^']*)*'{0,5}"
    r'|"[^"\\\n]*(?:\\.[^"\\\n]*)*"?'
    r"|'[^'\n]*'?"
    r"|#.*"
)
"""A pattern for the strings and comments of TOML, and so of JSON. The closing quotes are optional,
so that nothing is scanned twice."""

_LINE_OPENING: Final = r"""\W{0,40}(?:[\w./-]{1,60}["']?\s{0,9}(?::|=(?=[^=])))?"""
"""A pattern for the indentation, punctuation and key with which a line begins. It stops before the
value, which may be a secret."""

_SYSTEM_FOLDER: Final = r"/|/(etc|home|mnt|opt|root|run|srv|tmp|usr|var)|/(usr|var)/(lib|local|log)"
"""A pattern for system folders. Advice never suggests giving one of these to a user."""

_used_input: object = None
"""The standard input that was read already."""


def is_standard(path: Path) -> bool:
    """True if ``path`` stands for standard input or standard output."""
    return str(path) == STANDARD


def is_stream(path: Path) -> bool:
    """True if ``path`` is ``-``, a pipe or a device, and so can be read only once."""
    try:
        return is_standard(path) or stat.S_IFMT(path.stat().st_mode) not in _STORED
    except OSError, ValueError:
        return False  # opening the path will report the error


def input_name(path: Path) -> str:
    """The name of an input in messages."""
    return "standard input" if is_standard(path) else str(path)


def output_name(path: Path) -> str:
    """The name of an output in messages."""
    return "standard output" if is_standard(path) else str(path)


# --- reading ------------------------------------------------------------------------------------


def read_file(path: Path, bytes_max: int, check: Callable[[bytes], object] | None = None) -> bytes:
    """The content of a file, a pipe or ``-``. ``check`` gets the first megabyte, and raises if the
    rest is not worth reading. Raises ``OSError``: EFBIG above ``bytes_max``, and ENODATA for a pipe
    that is empty or has only a line break, as it does when the command that writes it fails."""
    whole = io.BytesIO()
    try:
        for piece in _pieces(path, bytes_max):
            if check is not None and not whole.tell():
                check(piece)
            whole.write(piece)
        data = whole.getvalue()
    except MemoryError:
        whole.close()
        raise OSError(errno.ENOBUFS, "it does not fit into memory") from None
    if data in (b"", b"\n", b"\r\n") and _is_piped(path):
        what = "contains only a line break" if data else "is empty"
        raise OSError(errno.ENODATA, f"it {what}. Check the command that should write it")
    return data


def _is_piped(path: Path) -> bool:
    """True for a pipe, and for any standard input but a regular file: cron and ``ssh -n`` pass
    ``/dev/null``."""
    if not _is_standard_input(path):
        return stat.S_ISFIFO(path.stat().st_mode)
    try:
        return not stat.S_ISREG(os.fstat(sys.stdin.fileno()).st_mode)
    except io.UnsupportedOperation:  # standard input may have no descriptor
        return True


def _is_standard_input(path: Path) -> bool:
    return is_standard(path) or (is_stream(path) and _descriptor(path) == 0)


def read_regular(path: Path) -> tuple[bytes, os.stat_result]:
    """The content and status of a small file that is read again after each change, such as a key.
    Raises ``OSError``, also for a pipe or a device, a file above SETTINGS_BYTES_MAX, and TOML that
    is nested too deeply."""
    why = "it is read more than once, so it must be a regular file and not `-`, a pipe or a device"
    if is_stream(path):
        raise OSError(errno.ESPIPE, why)
    with path.open("rb") as file:
        data, status = b"".join(_limited(file, SETTINGS_BYTES_MAX)), os.fstat(file.fileno())
    if path.suffix == ".toml":
        try:
            check_depth(data.decode(errors="replace"))
        except ValueError as error:
            raise OSError(errno.EINVAL, str(error)) from None
    return data, status


def text_of(data: bytes) -> str:
    """The text of a user's file, without a byte-order mark and with Unix line ends. Raises
    ``ValueError`` if ``data`` is not UTF-8."""
    if b"\0" not in data:  # ASCII text in UTF-16 is valid UTF-8, with a NUL beside each character
        with suppress(UnicodeDecodeError):
            return data.decode("utf-8-sig").replace("\r\n", "\n").replace("\r", "\n")
    raise ValueError("it is not UTF-8 text. Save it as UTF-8 (PowerShell 5's `>` writes UTF-16)")


def read_ahead(*paths: Path) -> bool:
    """Read the small files ``paths`` and drop their content, so that the next reader finds them in
    the kernel's cache and need not wait for the disk. Always True: that reader meets the errors."""
    for path in paths:
        with suppress(OSError, ValueError):
            read_regular(path)
    return True


@contextmanager
def rereadable(path: Path) -> Iterator[Path]:
    """A path from which this process and its children can read ``path`` more than once. A pipe, a
    device or ``-`` is copied to a temporary file. The copy lasts until the block ends. Raises
    ``OSError`` if such an input is unreadable, is too large, or begins with nothing but zero
    bytes."""
    import tempfile

    if not is_stream(path):
        yield path
        return
    with tempfile.TemporaryFile() if IS_LINUX else tempfile.NamedTemporaryFile() as copy:
        for piece in _pieces(path, COPY_BYTES_MAX):
            if not copy.tell() and not piece.strip(b"\0"):
                raise OSError(errno.EINVAL, "it holds only zero bytes")
            copy.write(piece)
        copy.flush()
        yield Path("/proc/self").resolve() / f"fd/{copy.fileno()}" if IS_LINUX else Path(copy.name)


def _pieces(path: Path, bytes_max: int) -> Iterator[bytes]:
    standard = _is_standard_input(path)
    with nullcontext(_standard_input()) if standard else path.open("rb") as file:
        if not standard and os.fstat(file.fileno()).st_size > bytes_max:
            raise _too_large(bytes_max)
        if file.isatty():
            sys.stderr.write("Type the text, and finish with Ctrl-D at the beginning of a line.\n")
        yield from _limited(file, bytes_max)


def _limited(file: BinaryIO, bytes_max: int) -> Iterator[bytes]:
    left = bytes_max
    while piece := file.read(_PIECE_BYTES):
        left -= len(piece)
        if left < 0:
            raise _too_large(bytes_max)
        yield piece
        if len(piece) < _PIECE_BYTES:
            return  # a terminal would wait for a second Ctrl-D


def _standard_input() -> BinaryIO:
    global _used_input  # noqa: PLW0603 - a process has one standard input
    if sys.stdin is None:
        raise OSError(errno.EBADF, "standard input is closed")
    if sys.stdin is _used_input:
        raise OSError(errno.EBADF, "it was read already. Use `-` for only one file")
    _used_input = sys.stdin
    with suppress(OSError):  # standard input may have no descriptor
        os.set_blocking(sys.stdin.fileno(), True)  # else a pause would look like the end
    return sys.stdin.buffer


def _too_large(bytes_max: int) -> OSError:
    return OSError(errno.EFBIG, f"it is too large. The limit is {bytes_max >> 20:,} MiB")


def syntax_of(text: str) -> str:
    """TOML or JSON with the letter ``s`` in place of each string and comment."""
    return re.sub(_STRINGS_AND_COMMENTS, "s", text)


def at_line(text: str, number: int, problem: str, column: int = 0) -> str:
    """A parser's ``problem`` with the ``number`` and the beginning of its line in ``text``."""
    line = "".join(text.split("\n", number)[number - 1 : number])
    if not text.strip():
        problem += ". The input is empty"
    elif (opening := re.match(_LINE_OPENING, line)) and opening[0]:
        problem += f". The line begins with {opening[0]!r}"
    return f"line {number}{f', column {column}' if column else ''}: {problem}"


def parser_error(error: Exception, text: str) -> str:
    """The message of ``error``, with the line if ``json``, ``tomllib`` or ``msgspec`` has found a
    syntax error in ``text``."""
    import json
    import tomllib

    message = str(error)
    if isinstance(error, json.JSONDecodeError | tomllib.TOMLDecodeError):
        problem = re.sub(r"( starting)? at$", "", error.msg)
        return at_line(text, error.lineno, problem, error.colno)
    if found := re.search(r" \(byte (\d+)\)$", message):
        before = text.encode()[: int(found[1])]
        return at_line(text, before.count(b"\n") + 1, message[: found.start()])
    if message == "Input data was truncated":
        return at_line(text, text.rstrip().count("\n") + 1, message)
    return message


def check_depth(text: str) -> None:
    """Raise ``ValueError`` if TOML or JSON is nested more than DEPTH_MAX levels. The parsers have
    no limit of their own: they overflow the stack, or take quadratic time."""
    depth = parts = 0
    for found in re.finditer(r"[][{}.,=\n]", syntax_of(text)):
        sign = found[0]
        depth += (sign in "[{") - (sign in "]}")
        parts = parts + 1 if sign == "." else 0  # of a dotted key
        if depth > DEPTH_MAX or parts > DEPTH_MAX:
            raise ValueError(TOO_DEEP)


def check_toml(text: str, parts_max: int) -> None:
    """Raise ``ValueError`` if TOML is nested too deeply (:func:`check_depth`), or has more than
    ``parts_max`` tables, lists and dots: the parser needs up to 1 kB for each table."""
    if sum(map(syntax_of(text).count, "[{.")) > parts_max:
        raise ValueError(
            f"it has more than {parts_max:,} tables, lists and dots. Split it, or write it as JSON"
        )
    check_depth(text)


# --- writing ------------------------------------------------------------------------------------


def is_standard_output(path: Path) -> bool:
    """True if data that is written to ``path`` would mix with what the program prints."""
    try:
        return is_standard(path) or os.path.samestat(path.stat(), os.fstat(1))
    except OSError:
        return False


def open_stream(path: Path) -> int | None:
    """A new descriptor for binary output to ``-``, a pipe, a device or an open file such as
    ``/dev/stdout``. None if ``path`` is an ordinary file or does not exist. Raises ``OSError``,
    also for a terminal and for a disk."""
    if (number := _descriptor(path)) is not None:
        stream = os.dup(number)
    elif is_stream(path):
        stream = os.open(path, os.O_WRONLY | os.O_NOCTTY)
    else:
        return None
    found = os.fstat(stream)
    why = ""
    if os.isatty(stream):
        why = "it is a terminal, and the data is not text. Redirect the output, or specify a file"
    elif stat.S_ISBLK(found.st_mode):
        why = "it is a block device. Specify a file"
    elif number is not None and _is_read_only(stream):
        why = "it is not open for writing"
    if why:
        os.close(stream)
        raise OSError(errno.EINVAL, why)
    os.set_blocking(stream, True)
    return stream


def write_file(
    path: Path, pieces: Iterable[bytes], replace: Callable[[Path, Iterable[bytes]], object]
) -> None:
    """Write binary data to ``path``. An ordinary file is written by ``replace``; a link to that
    file stays. Raises ``OSError``, also if the reader of a pipe has left."""
    stream = open_stream(path)
    if stream is None:
        with suppress(FileNotFoundError):
            path.stat()  # the kernel may forbid following another user's link
        replace(Path(os.path.realpath(path)), pieces)
        return
    with open(stream, "wb") as file:  # noqa: PTH123 - a descriptor
        file.writelines(pieces)
        file.flush()
        if stat.S_ISREG(os.fstat(stream).st_mode):
            sync_file(stream)


def _descriptor(path: Path) -> int | None:
    """The descriptor of this process that ``path`` stands for, if any."""
    if is_standard(path):
        return 1
    for _ in range(_LINKS_MAX):
        if path.name.isdecimal() and os.path.realpath(path.parent) == os.path.realpath("/dev/fd"):
            return int(path.name)
        if not path.is_symlink():
            return None
        path = path.parent / path.readlink()
    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))


def _is_read_only(descriptor: int) -> bool:
    return fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY


def drop_output() -> None:
    """Discard what is left to print, after printing has failed. Python would otherwise try again at
    exit, and then change the exit code."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


# --- permissions --------------------------------------------------------------------------------


def reason_of(error: OSError, folder: Path) -> str:
    """Why a file could not be written into ``folder``, with advice if a permission is missing."""
    if error.errno != errno.EACCES:
        return error.strerror or str(error)
    return f"{error.strerror}. {how_to_own(folder, private=False)}"


@contextmanager
def advising(*folders: Path) -> Iterator[None]:
    """A block that adds advice to a ``PermissionError`` about one of these private folders: the
    command that gives the folder to this process's user."""
    try:
        yield
    except PermissionError as error:
        if error.filename is None:
            raise
        path = Path(error.filename)
        for folder in folders:
            if path.is_relative_to(folder) or folder.is_relative_to(path):
                why = f"{path}: {error.strerror}. {how_to_own(folder)}"
                raise PermissionError(error.errno, why) from error
        raise


def how_to_own(folder: Path, *, private: bool = True) -> str:
    """Sentences with the command that gives ``folder`` to this process's user. A ``private`` folder
    is given with all content, and is closed to other users."""
    folder = Path(os.path.realpath(folder))
    user, quoted = _name_of(os.geteuid()), shlex.quote(str(folder))
    if re.fullmatch(_SYSTEM_FOLDER, str(folder)):
        return (
            f"{folder} is a system directory, which is not meant for user {user}. Choose a "
            "directory that belongs to that user"
        )
    steps = [] if os.path.lexists(folder) else [f"mkdir -p {quoted}"]
    steps += _opening_parents(folder)
    if private:
        steps += [f"chown -R {user} {quoted}", f"chmod -R u+rwX,go= {quoted}"]
    else:
        steps += [f"chown {user} {quoted}", f"chmod u+rwx {quoted}"]
    advice = f"If {folder} is meant for user {user}, run as root: `{' && '.join(steps)}`"
    if not (other := how_to_act_as_owner(folder)):
        return advice
    # Taking the folder from a service would break that service, and root has no need to.
    if os.geteuid() == 0 and private:
        return f"{other}. Or make a separate copy for root with `cp -r`"
    return f"{other}. {advice}"


def how_to_act_as_owner(folder: Path) -> str:
    """A sentence with the way to run a command as the owner of ``folder``. Empty if the owner is
    root, this process's user, or unknown."""
    with suppress(OSError, KeyError):
        owner = pwd.getpwuid(folder.stat().st_uid)
        if owner.pw_uid not in (0, os.geteuid()):
            return (
                f"{folder} belongs to user {owner.pw_name}, not to {_name_of(os.geteuid())}. To "
                "act as the owner, run your command as root with the prefix `runuser -u "
                f"{owner.pw_name} --`"
            )
    return ""


def how_to_read(file: Path) -> str:
    """A sentence with the command that lets this process's user read a file that is no secret."""
    file = Path(os.path.realpath(file))
    steps = [*_opening_parents(file), f"chmod a+r {shlex.quote(str(file))}"]
    return f"To let user {_name_of(os.geteuid())} read it, run as root: `{' && '.join(steps)}`"


def _opening_parents(path: Path) -> list[str]:
    """The command, if one is needed, that lets this process reach ``path``."""
    closed = [str(each) for each in reversed(path.parents) if not os.access(each, os.X_OK)]
    return [shlex.join(["chmod", "a+x", *closed])] if closed else []


def _name_of(user: int) -> str:
    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:  # usual in a container
        return str(user)
