"""Log lines of voters and listeners.

An event has a name, ``part.noun.verb``, and fields. Standard error gets JSON lines, or text for
people when it is a terminal.
"""

from __future__ import annotations

import json
import logging
import os
import sys
import time
from collections.abc import Mapping
from typing import Final

LEVELS: Final = ("DEBUG", "INFO", "WARNING", "ERROR")
"""Valid values of TREX_LOG_LEVEL. Any other value means INFO."""


def log_event(logger: logging.Logger, level: int, event: str, fields: dict[str, object]) -> None:
    """Log ``event`` with its fields at a level of :mod:`logging`."""
    if logger.isEnabledFor(level):
        logger.log(level, event, extra={"trex_fields": fields})


def command_id(session: int, sequence: int) -> str:
    """The id of a command in the logs of all processes that handle it."""
    return f"{session}.{sequence}"


def fields_of(record: logging.LogRecord) -> dict[str, object]:
    """The fields given to :func:`log_event`."""
    fields = getattr(record, "trex_fields", {})
    return fields if isinstance(fields, dict) else {}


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
            "event": record.getMessage(),
            **self._who,
            **fields_of(record),
        }
        if record.exc_info:
            entry["traceback"] = self.formatException(record.exc_info)
        return json.dumps(entry, default=str)


class TextLines(logging.Formatter):
    """Formats each record as ``event key=value ...``, for a terminal."""

    def format(self, record: logging.LogRecord) -> str:
        """Format one record."""
        words = [record.getMessage()]
        words += [f"{key}={value}" for key, value in fields_of(record).items()]
        text = " ".join(each if each.isprintable() else repr(each)[1:-1] for each in words)
        if record.exc_info:
            text += "\n" + self.formatException(record.exc_info)
        return text


def log_to_stderr(logger: logging.Logger, level: int | None = None, **who: object) -> None:
    """Send the records of ``logger`` to standard error: as text to a terminal, otherwise as JSON
    lines. ``level`` defaults to TREX_LOG_LEVEL. ``who`` are default fields of every JSON line; they
    identify the process when many processes log to one place."""
    if sys.stderr.isatty():
        from rich.console import Console
        from rich.logging import RichHandler

        handler: logging.Handler = RichHandler(console=Console(stderr=True), show_path=False)
        handler.setFormatter(TextLines())
    else:
        handler = logging.StreamHandler(sys.stderr)
        handler.setFormatter(JsonLines(who))
    logger.addHandler(handler)
    if level is None:
        wanted = os.environ.get("TREX_LOG_LEVEL", "").upper()
        level = logging.getLevelName(wanted) if wanted in LEVELS else logging.INFO
    logger.setLevel(level)
    logger.propagate = False
