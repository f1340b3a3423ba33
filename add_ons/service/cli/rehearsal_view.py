"""Prints the result of `trex service rehearse` as text for a person."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import typer

from trex_paxos.cli.common import show
from trex_paxos.health.fmt import visible

if TYPE_CHECKING:
    from trex_paxos.service.cli.rehearsal import Rehearsed

_TRY_IT: Final = "To try it, add --out FILE, and rehearse the old code with --from FILE."
_WAYS_BACK: Final = {
    "yes": "The old code could go back: this state is stored as before.",
    "until_raise": "The old code could go back until you raise the service level.",
    "unknown": f"The old code may be unable to go back: the state is stored otherwise. {_TRY_IT}",
    "no": f"To go back, the old code needs a hook for the opposite change. {_TRY_IT}",
}
_VERDICTS: Final = {
    "unchanged": "Unchanged: the service's source, the own modules that its import statements "
    "name, and the stored constants are as at the old voter's start. Python, unlisted libraries, "
    "and the other modules, files or settings that the code loads are not part of that.",
    "changed": "Changed, and taken as it is: TRex cannot judge whether stored data keeps its "
    "meaning.",
    "unknown": "TRex cannot tell whether the code has changed.",
}
_OLD_CALLERS: Final = (
    "Callers with the old code may get an error, or read a default in place of a result. Upgrade "
    "them together with the voters, or keep the old methods and types:"
)
_EDITS_NAMED: Final = 20
_NO_RESULTS: Final = (
    "The rehearsal runs no new calls, so it compares no results of the old and the new program."
)
_CLEAN_STOP: Final = (
    "Stop each voter with SIGTERM. If it does not exit with 0, start and stop its old code once "
    "more: the calls in its journal may not fit the new code."
)
_SIDE_BY_SIDE: Final = (
    "It must not run beside the old code, whose calls it would refuse or misread. Undo these "
    "edits. Or stop the callers and then all voters, before you start any with this code: for "
    "that, rehearse with --after-stop."
)


def show_rehearsal(service: str, found: Rehearsed, *, is_after_stop: bool) -> None:
    """Print ``found``, the result of rehearsing the class named ``service``.

    ``is_after_stop`` means that the user will stop the whole cluster for the upgrade.
    """
    if not found.starts:
        _line(f"{service} would not start.")
    elif found.outdated:
        _line(f"{service} would start, but its calls may fail on the stored state.")
    elif found.calls and not is_after_stop:
        _line(f"{service} would start only after a stop of the whole cluster. {_SIDE_BY_SIDE}")
    else:
        _line(f"{service} would start.")
    for text in (*found.faults, *found.outdated, *found.calls):
        _line(f"- {text}")
    for each in found.versions:
        _line(f"Version of {each['package']}: {each['old'] or 'none'} -> {each['new'] or 'none'}")
    if found.starts:
        _line(_VERDICTS[found.verdict])
        for table in filter(None, (found.taken_as_is, found.changes)):
            show(table, False)
        if edited := found.edited_code:
            more = ", and more: see --json" if edited[_EDITS_NAMED:] else ""
            _line(f"Edited, added or removed: {', '.join(edited[:_EDITS_NAMED])}{more}.")
        if found.results:
            _line(_OLD_CALLERS)
        for text in found.results:
            _line(f"- {text}")
        _line(_NO_RESULTS)
        _line(_WAYS_BACK[found.way_back])
        _line(_CLEAN_STOP)
    for text in found.warnings:
        _line(f"Warning: {text}")
    for text in found.unchecked:
        _line(f"Not checked: {text}.")


def _line(text: str) -> None:
    typer.echo(visible(text))
