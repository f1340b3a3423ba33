"""Constraints and validators in ``Annotated``, as in ``PositiveInt``, outside pydantic's classes.

Only the kinds of arguments have constraints. The constraints run when a value is packed: by the
caller, whose validators may change the value, and again by the leader, which only accepts or
refuses. Unpacking ignores them, so a call in the log keeps its result. Neither pydantic nor
annotated_types is imported.
"""

from __future__ import annotations

import datetime as dt
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Annotated, Any, Final, NamedTuple, Union

from trex_paxos.service.values.kinds import (
    Column,
    ScalarKind,
    TextKind,
    Unfaithful,
    ValueKind,
    Walk,
)
from trex_paxos.service.values.unions import UnionKind
from trex_paxos.service.values.validation import fault_in


def _is_in_zone(value: dt.datetime | dt.time, zone: object) -> bool:
    """Test a ``Timezone`` mark. Arguments arrive in UTC, so only the presence of a zone counts."""
    return (value.tzinfo is None) == (zone is None)


_TESTS: Final[dict[str, tuple[Callable[[Any, Any], object], str]]] = {
    "gt": (lambda value, bound: value > bound, "must be greater than {}"),
    "ge": (lambda value, bound: value >= bound, "must be at least {}"),
    "lt": (lambda value, bound: value < bound, "must be less than {}"),
    "le": (lambda value, bound: value <= bound, "must be at most {}"),
    "multiple_of": (lambda value, factor: value % factor == 0, "must be a multiple of {}"),
    "min_length": (lambda value, least: len(value) >= least, "must have a length of at least {}"),
    "max_length": (lambda value, most: len(value) <= most, "must have a length of at most {}"),
    "tz": (_is_in_zone, "does not fit Timezone({})"),
    "func": (lambda value, predicate: predicate(value), "does not pass {}"),
}
"""The test and the error message for each class of annotated_types.

The key is the attribute in which the class stores the limit.
"""
_NO_CHECKS: Final = frozenset(
    (
        *("Strict", "FailFast", "Discriminator", "Tag", "SkipValidation", "InstanceOf"),
        *("Json", "EncodedStr", "EncodedBytes"),
        *("PlainSerializer", "WrapSerializer", "SerializeAsAny"),
    )
)
"""pydantic's marks that only say how to parse or write a value.

They are ignored, because an argument already has the exact type.
"""


class Constraint(NamedTuple):
    """A check for values of ``classes``.

    ``apply`` returns the value, perhaps changed, or raises.
    """

    classes: tuple[type, ...]
    apply: Callable[[Any], object]
    runs_code: bool = False
    """True if ``apply`` runs a validator, which may take long."""


class ConstrainedKind(UnionKind):
    """The kind ``bare`` with constraints.

    If any constraints are for a value's class, the value must meet one of them. This kind is a
    union with a single member, because the kind of a class is shared by all uses of the class.
    """

    def __init__(self, bare: ValueKind, constraints: Sequence[Constraint]) -> None:
        super().__init__([bare], bare.wire, bare.name)
        self.bare: Final = bare
        self.constraints: Final = constraints

    def pack(self, column: Column, walk: Walk) -> Column:
        """Apply the constraints, and pack the values that result.

        Raises :class:`Unfaithful` for a value that a constraint refuses.
        """
        met = []
        for at, value in enumerate(column):
            try:
                met.append(self._sent(value))
            except MemoryError:
                raise
            except Exception as error:
                raise Unfaithful(at, f"is refused: {fault_in(error)[1]}") from error
        return self.bare.pack(met, walk)

    def _sent(self, value: object) -> object:
        """``value`` after the validators have run.

        The leader checks that result again, so the result must pass the validators too. Raises
        ``ValueError`` if it does not.
        """
        sent = _met(self.constraints, value)
        if sent is not value and sent != value:
            try:
                _met(self.constraints, sent)
            except Exception as error:
                raise ValueError(
                    "a validator changes it to a value that its annotation does not take, so the "
                    "leader would not. Make it a field of a pydantic model, or change it in the "
                    "method"
                ) from error
        return sent

    def unpack(self, column: Column) -> Column:
        """Unpack the values without checking the constraints."""
        return self.bare.unpack(column)

    def made(self, loose: Any, *, is_json: bool) -> object:  # noqa: ANN401
        """Convert ``loose`` without checking the constraints."""
        return self.bare.made(loose, is_json=is_json)


def bare_of(kind: ValueKind) -> ValueKind:
    """``kind`` without its constraints."""
    return kind.bare if isinstance(kind, ConstrainedKind) else kind


def constraints_of(kind: ValueKind) -> Sequence[Constraint]:
    """What a value of ``kind`` must meet as the member of a union."""
    if isinstance(kind, ConstrainedKind):
        return kind.constraints
    return [Constraint(kind.classes, lambda value: value)]


def constrained(kind: ValueKind, metadata: Iterable[object]) -> ValueKind:
    """``kind`` with the constraints among the ``metadata`` of an ``Annotated``. Raises
    ``TypeError`` if pydantic cannot check them."""
    marks = [each for each in _ungrouped(metadata) if _is_constraint(each)]
    if not marks:
        return kind
    bare = bare_of(kind)
    before = constraints_of(kind)  # the constraints of an inner Annotated run first
    are_plain_limits = all(map(_limit_name, marks))
    check = _by_limits(marks) if are_plain_limits else _by_pydantic(bare, marks)
    runs_code = any(each.runs_code for each in before) or any(map(_runs_code, marks))
    both = Constraint(bare.classes, lambda value: check(_met(before, value)), runs_code)
    return ConstrainedKind(bare, [both])


def _met(constraints: Sequence[Constraint], value: object) -> object:
    """Apply the first constraint for the class of ``value`` that passes, and return the result.

    A value of none of the constraints' classes is returned unchanged, and packing refuses such a
    value. If all the constraints for that class fail, the first ``ValueError`` is raised.
    """
    cls: type = type(value)
    if cls is int and not any(int in each.classes for each in constraints):
        cls = float  # an int may stand for a float
    faults = []
    for each in constraints:
        if cls in each.classes:
            try:
                return each.apply(value)
            except ValueError as fault:
                faults.append(fault)
    if faults:
        raise faults[0]
    return value


def _ungrouped(metadata: Iterable[Any]) -> Iterator[Any]:
    """The single marks, including the marks within a group such as ``Interval(gt=0, lt=9)``."""
    for each in metadata:
        if hasattr(each, "is_required"):  # pydantic's Field()
            yield from _ungrouped(each.metadata)
        elif getattr(each, "__is_annotated_types_grouped_metadata__", False):
            yield from _ungrouped(each)
        else:
            yield each


def _limit_name(mark: object) -> str | None:
    """The key in ``_TESTS`` for a mark of annotated_types, such as "gt", or else None."""
    is_limit = any(cls.__module__ == "annotated_types" for cls in type(mark).__mro__)
    if not is_limit or type(mark).__module__.startswith("pydantic"):
        return None
    return next((name for name in _TESTS if hasattr(mark, name)), None)


def _is_constraint(mark: object) -> bool:
    """True if a mark in ``Annotated`` can refuse or change a value. Other marks are ignored."""
    name = mark.__name__ if isinstance(mark, type) else type(mark).__name__
    if name in _NO_CHECKS:
        return False
    if name == "_PydanticGeneralMetadata":  # such as a pattern, or max_digits
        given = {key for key, value in vars(mark).items() if value is not None}
        return not given <= {"union_mode", "fail_fast", "coerce_numbers_to_str"}
    if _runs_code(mark) and not _limit_name(mark):
        return "pydantic" in sys.modules
    return name == "AllowInfNan" or _limit_name(mark) is not None


def _runs_code(mark: object) -> bool:
    """True if a mark is a validator or a predicate."""
    return hasattr(mark, "__get_pydantic_core_schema__") or _limit_name(mark) == "func"


def _by_limits(marks: list[object]) -> Callable[[Any], object]:
    """A check for marks of annotated_types, which works without pydantic.

    The check returns the value, or raises ``ValueError`` if the value breaks a limit.
    """
    limits = []
    for mark in marks:
        name = _limit_name(mark) or ""
        test, fault = _TESTS[name]
        limits.append((test, fault, getattr(mark, name)))

    def check(value: object) -> object:
        if value is None:  # as in Annotated[int | None, Gt(0)]
            return None
        for test, fault, limit in limits:
            if not test(value, limit):
                shown_limit = getattr(limit, "__qualname__", limit)  # a predicate, by its name
                raise ValueError(f"it {fault.format(shown_limit)}")
        return value

    return check


def _by_pydantic(kind: ValueKind, marks: list[object]) -> Callable[[Any], object]:
    """A check of ``marks`` by pydantic.

    The check returns the validated value. Raises ``TypeError`` if pydantic cannot build the check.
    Pydantic is told only the classes of scalar values, because pydantic would rebuild containers
    and objects.
    """
    union: Any = Union
    members = kind.parts if isinstance(kind, UnionKind) else [kind]
    classes: list[Any] = []
    for member in members:
        is_single = isinstance(member, ScalarKind | TextKind)
        classes += [cls if is_single else Any for cls in member.classes]
    try:
        annotation: Any = Annotated[(union[tuple(classes)], *marks)]
        adapter = sys.modules["pydantic"].TypeAdapter(annotation)
    except Exception as error:
        raise TypeError(
            f"the constraints of {kind.name} cannot be checked: {error}. Make the value a field of "
            "a pydantic model, or check it in the method"
        ) from error
    validate: Callable[[Any], object] = adapter.validate_python
    return validate
