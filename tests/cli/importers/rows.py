"""One row of a trace of machine events, parsed without a file."""

from trex_paxos.cli.importers.machine_events import Event, _event, _fields


def row_command(line: bytes) -> Event:
    """The command for one row. Raises ``ValueError`` with the reason if the row is invalid."""
    fields = _fields(line)
    if not fields:
        raise ValueError("the line is blank")
    return _event(fields)
