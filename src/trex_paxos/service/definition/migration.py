"""The hook for a change of shape: its mark, and the plain data that it gets."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Literal, TypeAlias, overload

from trex_paxos.service.definition.marks import ServiceError


@dataclass(eq=False)
class StoredObject:
    """An object of a snapshot that today's code cannot take as it is, as plain data."""

    name: str
    """The qualified name of its class, without the module."""
    module: str = ""
    """The module of that class. The typed form does not store it."""
    attributes: dict[str, Any] = field(default_factory=dict)
    """Its attributes or fields. Remove each one that you convert or drop."""
    items: Any = None
    """If it was a container: its items as a list, or its entries as a dict."""
    member: str | None = None
    """If it was a member of an enum: the name of that."""
    cls: type | None = None
    """The class that it gets if the hook returns it. Set this for a renamed or moved class."""
    kind: Literal["object", "member", "name"] = "object"
    """It is a "name" if the state holds the class or function itself. Return the new one."""
    _renamed: dict[str, str] = field(default_factory=dict, init=False, repr=False)

    def rename(self, old: str, new: str) -> None:
        """Give the attribute ``old`` the name ``new``, if this object has it."""
        if old not in self.attributes:
            return
        if new in self.attributes:
            raise ValueError(f"{self.name} has both {old!r} and {new!r}. Remove one")
        self.attributes[new] = self.attributes.pop(old)
        self._renamed[old] = new


def renamed_in(stored: StoredObject) -> dict[str, str]:
    """The new name of each attribute that the hook has renamed. A model of pydantic needs that,
    because it remembers which of its fields were set."""
    return stored._renamed  # noqa: SLF001 - it is no business of the hook's


Hook: TypeAlias = Callable[[StoredObject], object]


class MarkedHook(staticmethod):  # type: ignore[type-arg]
    """A static method that :func:`migration` has marked."""

    always = False


@overload
def migration(function: Callable[[Any], object], /) -> Hook: ...
@overload
def migration(*, always: bool) -> Callable[[Callable[[Any], object]], Hook]: ...
def migration(function: Any = None, /, *, always: bool = False) -> Any:
    """Marks the one static function of a service that converts what older code has stored. It gets
    a :class:`StoredObject`, and returns that after editing it, or a new object. If it returns None,
    the replica does not start. Its result must depend only on its argument.

    With ``always``, each restore also gives it the service's own instance, even if that fits. It
    then returns None if there is nothing to convert. The typed form needs feature level 9."""
    if function is None:
        return partial(migration, always=always)
    function = getattr(function, "__func__", function)  # it may be marked static already
    if not inspect.isfunction(function) or function.__code__.co_argcount != 1:
        raise ServiceError(
            "@migration marks a function with one argument and no self, as in `def migrate(old):`"
        )
    marked = MarkedHook(function)
    marked.always = always
    return marked


def hook_of(cls: type) -> MarkedHook | None:
    """The function of ``cls`` that is marked. Raises :class:`ServiceError`."""
    members = {name: it for base in cls.__mro__[::-1] for name, it in vars(base).items()}
    marked = {}
    for name, member in members.items():
        inner = member.__func__ if type(member) is staticmethod else member
        if isinstance(inner, MarkedHook):
            marked[name] = inner
    if len(marked) > 1:
        raise ServiceError(
            f"{cls.__name__} marks {' and '.join(marked)} with @migration. Mark one function, "
            "which may call others"
        )
    return next(iter(marked.values()), None)
