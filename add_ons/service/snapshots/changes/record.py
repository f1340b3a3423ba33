"""What a restore has changed in a stored state, and the error for data that cannot be loaded."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, Literal, NamedTuple


class Change(NamedTuple):
    """What has happened to an attribute of a class, or to the whole object if ``attribute`` is "".

    The attribute was "added" by a default, or "migrated", "renamed" or "removed" by the hook.
    Without the hook, the attribute was "dropped", or "converted" by a ``__setstate__``. A stored
    function may be "edited".
    """

    action: Literal["added", "migrated", "renamed", "removed", "dropped", "converted", "edited"]
    cls: str
    attribute: str


RECORD: Final[ContextVar[Counter[Change] | None]] = ContextVar("record", default=None)


@contextmanager
def recording() -> Iterator[Counter[Change]]:
    """Yield a counter of the objects that the restores in this block change, by change."""
    changes: Counter[Change] = Counter()
    token = RECORD.set(changes)
    try:
        yield changes
    finally:
        RECORD.reset(token)


class MisreadError(Exception):
    """The current code would give stored objects another meaning.

    If a hook can convert the objects, ``name`` is the name of their class, and ``example`` is a
    line for the hook. ``package`` is the package of the class.
    """

    def __init__(self, fault: str, name: str = "", example: str = "", package: str = "") -> None:
        super().__init__(f"{fault}. {way_on(name, example)}" if example else fault)
        self.fault: Final = fault
        self.name: Final = name
        self.example: Final = example
        self.package: Final = package

    def but(self, outcome: str) -> MisreadError:
        """A copy of this error that also states the ``outcome`` of calling the hook."""
        fault = f"{self.fault}, and the @migration function {outcome}"
        return MisreadError(fault, self.name, self.example, self.package)


class DeclinedError(MisreadError):
    """The ``@migration`` function has returned None for an object."""


def way_on(name: str, example: str) -> str:
    """The last sentence of the error for data that cannot be loaded: how to write a migration.

    ``name`` is the stored class, and ``example`` is a line of code that converts its objects.
    """
    return (
        "Convert the stored data in a function of the service that is marked @migration, as in "
        f'`if old.name == "{name}": {example}`'
    )


def example_for(lost: Sequence[str], new: Sequence[str]) -> str:
    """A line of a hook, for a class that has ``lost`` some attributes and has ``new`` ones."""
    if len(lost) == len(new) == 1:
        return f'old.rename("{lost[0]}", "{new[0]}"); return old'
    if lost and new:  # only the user knows which name has become which
        names = f"gone: {', '.join(lost)}; new: {', '.join(new)}"
        return f'old.rename("GONE", "NEW"); return old  # {names}'
    steps = [f'del old.attributes["{name}"]' for name in lost]
    steps += [f'old.attributes["{name}"] = ...' for name in new]
    return "; ".join((*steps, "return old"))
