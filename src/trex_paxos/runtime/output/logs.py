"""Structured logging for voters and listeners.

Each event has a name of the form ``part.noun.verb``, and a set of fields. Events go to standard
error as JSON lines, or as readable text if it is a terminal. When TRex is embedded in another
program, that program's log handlers receive the text form.
"""

from __future__ import annotations

import atexit
import json
import logging
import os
import sys
import threading
import time
import traceback
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from trex_paxos.runtime.output.log_priority import PREFIXES, stderr_is_journal
from trex_paxos.runtime.output.log_queue import is_queued, queue_output, wait_for_output
from trex_paxos.runtime.output.log_repeats import AGAIN_S, REPEATED, Counted, Line, Repeats

LEVELS: Final = ("DEBUG", "INFO", "WARNING", "ERROR")
"""Valid values of TREX_LOG_LEVEL. Any other value means INFO."""
_OURS: Final = "trex"
LOGGERS: Final = (
    "trex",
    "trex.accepting",
    "trex.agent",
    "trex.client",
    "trex.client.certificate",
    "trex.client.leases",
    "trex.client.partitions",
    "trex.client.watch",
    "trex.dev",
    "trex.disk",
    "trex.engine",
    "trex.etcd",
    "trex.http",
    "trex.http.query",
    "trex.http.write",
    "trex.listener",
    "trex.listener.certificate",
    "trex.listener.failure",
    "trex.listener.keys",
    "trex.listener.service",
    "trex.node",
    "trex.render",
    "trex.service.trial",
    "trex.voter",
)
"""All loggers of TRex. Each gets :func:`spell_out`, since a logger does not inherit filters."""
_LATE_WRITES: Final = ("socket.send() raised exception.", "SSL connection is closed")
"""What asyncio and uvloop log about writes to a connection that has just ended."""
_OF_USERS_CODE: Final = ("voter.machine.raised",)
"""The events whose exceptions are logged without messages, which may quote a caller's data."""
_who: Final[dict[str, object]] = {}


def log_event(logger: logging.Logger, level: int, event: str, fields: dict[str, object]) -> None:
    """Log ``event`` with ``fields`` at a level of :mod:`logging`."""
    if logger.isEnabledFor(level):
        logger.log(level, event, extra={"trex_fields": fields})


def command_id(session: int, sequence: int) -> str:
    """The id of a command, which is the same in the logs of all processes that handle the
    command."""
    return f"{session}.{sequence}"


def fields_of(record: logging.LogRecord) -> dict[str, object]:
    """The fields given to :func:`log_event`."""
    fields = getattr(record, "trex_fields", {})
    return fields if isinstance(fields, dict) else {}


def event_of(record: logging.LogRecord) -> str:
    """The name of the event, without the fields."""
    return getattr(record, "trex_event", "") or record.getMessage()


def spell_out(record: logging.LogRecord) -> bool:
    """A logging filter that appends the fields of an event to the message, as ``key=value``,
    because the handlers of another program show nothing else. The filter also makes the traceback
    safe to show, and lets every record pass."""
    event, fields = event_of(record), fields_of(record)
    record.trex_event = event
    if fields:
        record.msg = " ".join((event, *(f"{key}=%s" for key in fields)))
        record.args = tuple(_one_line(str(value)) for value in fields.values())
    if record.exc_info and event in _OF_USERS_CODE:
        record.exc_text, record.exc_info = _without_messages(record.exc_info[1]), None
    record.exc_text = _printable(_traceback_of(record))
    return True


for _name in LOGGERS:
    logging.getLogger(_name).addFilter(spell_out)


def _traceback_of(record: logging.LogRecord) -> str:
    if record.exc_info:
        return logging.Formatter().formatException(record.exc_info)
    return record.exc_text or ""


def _without_messages(error: BaseException | None) -> str:
    """The traceback of ``error`` and of each cause, with the exception's class but no message."""
    parts: dict[int, str] = {}
    while error is not None and id(error) not in parts:
        frames = "".join(traceback.format_tb(error.__traceback__))
        parts[id(error)] = f"Traceback (most recent call last):\n{frames}{type(error).__name__}"
        error = error.__cause__ if error.__suppress_context__ else error.__context__
    return "\n\nThat led to:\n\n".join(reversed(parts.values()))


def _printable(lines: str) -> str:
    return "\n".join(map(_one_line, lines.split("\n")))


def _one_line(text: str) -> str:
    return text if text.isprintable() else repr(text)[1:-1]


class JsonLines(logging.Formatter):
    """Formats each record as one JSON object: time (UTC), level, event, the fields ``who`` that
    identify the process, then the fields of the event."""

    def __init__(self, who: Mapping[str, object]) -> None:
        super().__init__()
        self._who = who

    def format(self, record: logging.LogRecord) -> str:
        """Format one record."""
        moment = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created))
        entry = {
            "time": f"{moment}.{int(record.msecs):03d}Z",
            "level": record.levelname,
            "event": event_of(record),
            **self._who,
            **fields_of(record),
        }
        if lines := _traceback_of(record):
            entry["traceback"] = lines
        return json.dumps(entry, default=str)


class _JournalLines(JsonLines):
    """JSON lines with the prefix from which systemd's journal takes their priority."""

    def format(self, record: logging.LogRecord) -> str:
        return PREFIXES.get(record.levelname, "") + super().format(record)


class TextLines(logging.Formatter):
    """Formats each record as ``event key=value ...``, for a terminal."""

    def format(self, record: logging.LogRecord) -> str:
        """Format one record."""
        words = [event_of(record)]
        words += [f"{key}={value}" for key, value in fields_of(record).items()]
        text = " ".join(map(_one_line, words))
        if lines := _traceback_of(record):
            text += "\n" + _printable(lines)
        return text


class _StandardError(logging.Handler):
    """The one handler of a TRex process, which also turns the records of libraries into events, and
    counts the lines that repeat."""

    def __init__(self, who: Mapping[str, object]) -> None:
        super().__init__()
        self._repeats = Repeats()
        self._timer: threading.Timer | None = None
        self._pid = os.getpid()
        self._output: logging.Handler
        if sys.stderr.isatty():
            from rich.console import Console
            from rich.logging import RichHandler

            self._output = RichHandler(console=Console(stderr=True), show_path=False)
            self._output.setFormatter(TextLines())
        else:
            self._output = logging.StreamHandler(sys.stderr)
            lines = _JournalLines if stderr_is_journal() else JsonLines
            self._output.setFormatter(lines(who))

    def emit(self, record: logging.LogRecord) -> None:
        if record.name.partition(".")[0] != _OURS:
            if _is_about_closed_connection(record):
                return
            fields = {"logger": record.name, "why": record.getMessage().strip()}
            changed = {"msg": "library.message.logged", "args": (), "trex_fields": fields}
            record = logging.makeLogRecord({**vars(record), **changed})
        if os.getpid() != self._pid:  # a fork has no timer, and the counts are its parent's
            self._output.handle(record)
            return
        line = Line(record.levelno, event_of(record), fields_of(record), _traceback_of(record))
        # A record that is kept must not keep the frames of its exception alive.
        as_text = {"exc_info": None, "exc_text": line.traceback}
        record = logging.makeLogRecord({**vars(record), **as_text})
        self._write(self._repeats.add(record, line, time.monotonic()))

    def flush(self) -> None:
        """Write the counts of repeated lines. :mod:`logging` calls this when the process exits."""
        self.acquire()
        try:
            if os.getpid() == self._pid:
                self._write(self._repeats.take_counts(time.monotonic()))
        finally:
            self.release()

    def _write(self, lines: list[Counted]) -> None:
        for record, times in lines:
            if times > 1:
                record.trex_fields = {**fields_of(record), REPEATED: times}
            self._output.handle(record)
        if self._repeats.has_counts and self._timer is None:
            self._flush_later()
        elif not self._repeats.has_counts and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _flush_later(self) -> None:
        self._timer = threading.Timer(AGAIN_S, self.flush)
        self._timer.daemon = True
        try:
            self._timer.start()
        except RuntimeError:  # no thread is to be had
            self.flush()


def _is_about_closed_connection(record: logging.LogRecord) -> bool:
    """True if the event loop reports that a peer has closed a connection. That is no fault, and the
    loop can notice the close a few writes before TRex does."""
    error = record.exc_info[1] if record.exc_info else None
    return record.name == "asyncio" and (
        record.msg in _LATE_WRITES or isinstance(error, ConnectionResetError | BrokenPipeError)
    )


def log_to_stderr(
    logger: logging.Logger, level: int | None = None, *, waits: bool = False, **who: object
) -> None:
    """Send all that this process logs to standard error: as text to a terminal, otherwise as JSON
    lines. That includes the warnings of libraries and of Python, and uncaught exceptions.

    ``level`` is the level of ``logger``; all loggers of TRex default to TREX_LOG_LEVEL. ``who`` are
    default fields of every JSON line; they identify the process when many log to one place. A later
    call replaces the handler, and keeps these fields unless new ones are given.

    The process no longer waits for the readers of its output, unless it ``waits``, as a command
    must whose output is its result.
    """
    if not waits:
        queue_output(_dropped_notice)
    root = logging.getLogger()
    if who:
        _who.clear()
        _who.update(who)
    for handler in root.handlers[:]:
        if isinstance(handler, _StandardError):
            root.removeHandler(handler)
            handler.flush()
    root.addHandler(_StandardError(_who))
    wanted = os.environ.get("TREX_LOG_LEVEL", "").upper()
    logging.getLogger(_OURS).setLevel(wanted if wanted in LEVELS else logging.INFO)
    if level is not None:
        logger.setLevel(level)
    logging.captureWarnings(True)
    if sys.excepthook is sys.__excepthook__:
        sys.excepthook = lambda _kind, error, _traceback: log_uncaught(error)
    if threading.excepthook is threading.__excepthook__:
        threading.excepthook = lambda failed: log_uncaught(failed.exc_value)
    if sys.unraisablehook is sys.__unraisablehook__:
        sys.unraisablehook = lambda failed: log_uncaught(failed.exc_value)


def logs_to_stderr() -> bool:
    """True if :func:`log_to_stderr` was called. If not, TRex is embedded in another program."""
    return any(isinstance(each, _StandardError) for each in logging.getLogger().handlers)


def queue_log() -> None:
    """From now on, do not wait for the readers of this process's output. This is for a process that
    need not call :func:`log_to_stderr`, or that prints before it does."""
    queue_output(_dropped_notice)
    if logs_to_stderr():  # that handler has the stream without a queue
        log_to_stderr(logging.getLogger(_OURS))


def _dropped_notice(lines: int) -> str:
    why = "their reader was too slow, or they could not be written"
    if os.isatty(2) or not logs_to_stderr():
        text = f"Warning: {lines} lines of output were dropped: {why}"
    else:
        record = logging.LogRecord(_OURS, logging.WARNING, "", 0, "process.log.dropped", (), None)
        record.trex_fields = {"lines": lines, "why": why}
        text = JsonLines(_who).format(record)
    return f"{PREFIXES['WARNING'] if stderr_is_journal() else ''}{text}\n"


def flush_log(*, is_exit: bool = False) -> int:
    """Write the counts of repeated lines, and wait up to two seconds for the log. Returns the
    number of lines that are not written. Call this before ``exec`` and ``os._exit``."""
    if not is_queued():  # a program that embeds TRex looks after its own log
        return 0
    for each in (*logging.getLogger().handlers, sys.stdout, sys.stderr):
        with suppress(OSError, ValueError, AttributeError):  # closed, or None
            each.flush()
    return wait_for_output(is_exit=is_exit)


# Registered at the import, so that it runs after the exit handlers of a service's module.
atexit.register(flush_log, is_exit=True)


def log_uncaught(error: BaseException | None) -> None:
    """Log an exception that no code has handled, with the traceback."""
    if not isinstance(error, SystemExit):  # which ends a thread quietly
        extra = {"trex_fields": {"why": repr(error)}}
        logging.getLogger(_OURS).error("process.error.uncaught", exc_info=error, extra=extra)


def log_line(logger: logging.Logger, line: bytes, fields: Mapping[str, object]) -> None:
    """Log a line from the standard error of a child process, as the event that the line describes.
    ``fields`` are added to the event. Any other line is logged as a warning."""
    try:
        entry = dict(json.loads(line))
        level, event = logging.getLevelNamesMapping()[entry.pop("level")], entry.pop("event")
        del entry["time"]
    # Written before the child's logging began, or by C code.
    except ValueError, TypeError, KeyError:
        level, event = logging.WARNING, "process.output.written"
        entry = {"why": line.decode(errors="replace")}
    log_event(logger, level, event, {**fields, **entry})
