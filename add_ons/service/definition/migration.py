"""The migration hook for a changed class: the decorator, and the plain data that the hook gets."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Literal, TypeAlias, overload

from trex_paxos.service.definition.marks import ServiceError


@dataclass(eq=False)
class StoredObject:
    """An object from a snapshot that the current code cannot load unchanged, as plain data."""

    name: str
    """The qualified name of the object's class, without the module."""
    module: str = ""
    """The module of the object's class. Not stored for a state that is encoded by annotations."""
    attributes: dict[str, Any] = field(default_factory=dict)
    """The object's attributes or fields. Remove each one that you convert or drop."""
    items: Any = None
    """If the object was a container: the items as a list, or the entries as a dict."""
    member: str | None = None
    """If the object was a member of an enum: the member's name."""
    cls: type | None = None
    """The class that the object gets if the hook returns this ``StoredObject``.

    Set this for a renamed or moved class.
    """
    kind: Literal["object", "member", "name"] = "object"
    """What was stored.

    "name" means that the state holds a class or function itself, and the hook should then return
    the new class or function.
    """
    _renamed: dict[str, str] = field(default_factory=dict, init=False, repr=False)

    def rename(self, old: str, new: str) -> None:
        """Give the attribute ``old`` the name ``new``, if this object has ``old``."""
        if old not in self.attributes:
            return
        if new in self.attributes:
            raise ValueError(f"{self.name} has both {old!r} and {new!r}. Remove one")
        self.attributes[new] = self.attributes.pop(old)
        self._renamed[old] = new


def renamed_in(stored: StoredObject) -> dict[str, str]:
    """The new name of each attribute that the hook has renamed.

    A model of pydantic needs the new names, because a model remembers which fields were set.
    """
    return stored._renamed  # noqa: SLF001 - private, to hide the dict from the hook


Hook: TypeAlias = Callable[[StoredObject], object]


class MarkedHook(staticmethod):  # type: ignore[type-arg]
    """A static method that :func:`migration` has marked."""

    always = False


@overload
def migration(function: Callable[[Any], object], /) -> Hook: ...
@overload
def migration(*, always: bool) -> Callable[[Callable[[Any], object]], Hook]: ...
def migration(function: Any = None, /, *, always: bool = False) -> Any:
    """Marks the one static function of a service that converts what older code has stored.

    The function gets a :class:`StoredObject`, and returns either that object, edited, or a new
    object. If the function returns None, the replica does not start. The result must depend only on
    the argument.

    With ``always``, each restore also passes the service's own instance, even if the instance fits
    the class. The function then returns None if there is nothing to convert. The typed form needs
    feature level 9.
    """
    if function is None:
        return partial(migration, always=always)
    function = getattr(function, "__func__", function)  # the function may be marked static already
    if not inspect.isfunction(function) or function.__code__.co_argcount != 1:
        raise ServiceError(
            "@migration marks a function with one argument and no self, as in `def migrate(old):`"
        )
    marked = MarkedHook(function)
    marked.always = always
    return marked


def hook_of(cls: type) -> MarkedHook | None:
    """The migration hook of ``cls``, or None. Raises :class:`ServiceError` if there are several."""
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
