"""Encoding of a service's arguments, results and state by their annotations, as MessagePack.

Decoding gives back what was encoded, and runs none of the user's hooks: see ``values.kinds``. Below
feature level 6, the calls in the log are decoded by msgspec alone, which does run the hooks.
"""

from __future__ import annotations

import enum
import math
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final

import msgspec

from trex_paxos.service.values.constraints import ConstrainedKind, bare_of
from trex_paxos.service.values.containers import DictKind, ItemsKind, TypedDictKind
from trex_paxos.service.values.hashes import HARMLESS_BYTES, check_keys
from trex_paxos.service.values.kinds import ScalarKind, Unfaithful, ValueKind, Walk
from trex_paxos.service.values.models import ValidatedKind
from trex_paxos.service.values.objects import ObjectKind
from trex_paxos.service.values.packing import (
    DEPTH_MAX,
    check_keys_stay_apart,
    decode_as,
    decode_state_as,
    decode_untyped,
    encode_again,
    encode_sorted,
    encode_unsorted,
    keys_in,
    unpacking_state,
)
from trex_paxos.service.values.reading import AnnotationReader, name_of
from trex_paxos.service.values.steps import PackedCounts, StepBudget, loose_json, spend
from trex_paxos.service.values.unions import ClassUnionKind
from trex_paxos.service.values.widening import state_wire

_ALONE: Final = Walk(is_state=False)
_NATIVE_STEPS: Final = 3
"""The steps charged for a JSON value that msgspec turns into an object without a pause."""
_UNCOUNTED_BYTES: Final = 4 << 10
"""Data of up to this size takes few steps to decode, whatever the content."""


class Codec:
    """The encoding of one annotation. Raises ``TypeError`` if the type cannot be replicated."""

    def __init__(self, annotation: Any, *, is_argument: bool = False) -> None:  # noqa: ANN401
        self.annotation: Final = annotation
        self.name: Final = name_of(annotation)
        """The annotation as text, as in the user's source."""
        reader = AnnotationReader(annotation, is_argument=is_argument)
        self.kind: Final = reader.kind
        self._decoder = msgspec.msgpack.Decoder(self.kind.wire)
        self._state_decoder = msgspec.msgpack.Decoder(state_wire(self.kind))
        self._native: msgspec.msgpack.Decoder[Any] | None = None
        if reader.is_native:
            with suppress(TypeError):
                self._native = msgspec.msgpack.Decoder(annotation)
        kinds = self.kind.within()
        self.is_immutable: Final = not any(kind.is_mutable for kind in kinds)
        self.is_flat: Final = isinstance(bare_of(self.kind), ScalarKind)
        """True if values of this type hold no other values."""
        is_recursive = any(kind in part.within() for kind in kinds for part in kind.parts)
        self.may_be_deep: Final = is_recursive or len(kinds) > DEPTH_MAX
        """True if a value can be nested more than DEPTH_MAX deep."""
        self.fields: Final = tuple(sorted({name for kind in kinds for name in _fields_of(kind)}))
        """The names of the fields of all objects within this type."""
        constrained = [kind for kind in kinds if isinstance(kind, ConstrainedKind)]
        self.constraints: Final = [each for kind in constrained for each in kind.constraints]
        """The constraints within this type, which :meth:`encode` checks."""
        self._as_is = self.kind.as_is if isinstance(self.kind, ScalarKind) else frozenset()
        self._has_pydantic = any(isinstance(kind, ValidatedKind) for kind in kinds)
        sets = [kind.item for kind in kinds if isinstance(kind, ItemsKind) and kind.is_set]
        keys = [kind.key for kind in kinds if isinstance(kind, DictKind)]
        self._has_sets = bool(sets)
        self._keys_may_merge = any(_mixes_enums(part) for key in keys for part in key.within())
        self._has_decimals = any(Decimal in kind.classes for kind in kinds)
        self._hashed = list(filter(_has_known_hash, sets)), list(filter(_has_known_hash, keys))

    def encode(self, value: object) -> bytes:
        """Encode an argument or a result. Equal values give equal bytes.

        A value of another type is converted if nothing is lost, such as a tuple for a list, or a
        dict for a dataclass. Otherwise this raises. Only :meth:`decode` checks literals and limits.
        """
        if type(value) in self._as_is:
            return encode_unsorted(value)
        try:
            (packed,) = self.kind.pack([value], _ALONE)
        except Unfaithful as fault:
            try:
                with StepBudget(math.inf):  # the budget remembers what a union has tried
                    made = self.kind.made(value, is_json=False)
            except Unfaithful, msgspec.ValidationError:
                raise fault from None  # the first fault has the path
            (packed,) = self.kind.pack([made], _ALONE)
        return encode_unsorted(packed)

    def decode(self, data: bytes | memoryview, *, is_whole: bool = False) -> Any:  # noqa: ANN401
        """Decode a value. Raises ``ValueError`` if the value is not of this codec's type.

        With ``is_whole``, a field that the value's class lacks is an error too.
        """
        wire = decode_as(self._decoder, data)
        if is_whole and self.fields and encode_again(wire) != data:
            self._check_nothing_dropped(decode_untyped(data), wire)
        return wire if self.is_flat else self.kind.unpack([wire])[0]

    def decode_state(self, data: bytes | memoryview) -> Any:  # noqa: ANN401
        """Decode a part of a state. It may hold more than an argument, such as named zones."""
        wire = decode_state_as(self._state_decoder, data)
        with unpacking_state():
            return self.kind.unpack([wire])[0]

    def check(self, data: bytes) -> None:
        """Raise ``ValueError`` if a voter would refuse or misread ``data``, which :meth:`encode`
        gave."""
        self.check_keys(data)
        decode_as(self._decoder, data)
        self.check_no_key_lost(data)

    def check_no_key_lost(self, data: bytes) -> None:
        """Raise ``ValueError`` if :meth:`decode` would lose a key.

        :meth:`decode` does not make this check, because a command in the log must keep its result.
        """
        if self._keys_may_merge:
            check_keys_stay_apart(data)

    def encode_below_6(self, value: object) -> bytes:
        """Encode the result of a command below feature level 6, without any check."""
        if self._native is None:
            return self.encode(value)
        return encode_sorted(value) if self._has_sets else encode_unsorted(value)

    def decode_below_6(self, data: bytes | memoryview, *, is_whole: bool = False) -> Any:  # noqa: ANN401
        """Decode a value in the log below feature level 6. The user's hooks run.

        ``is_whole`` is as for :meth:`decode`.
        """
        if self._native is None:
            return self.decode(data, is_whole=is_whole)
        value = decode_as(self._native, data, has_folds=False)
        if is_whole and self.fields and self.encode_below_6(value) != data:
            self._check_nothing_dropped(decode_untyped(data), value)
        return value

    def check_constraints(self, value: object) -> None:
        """Raise ``ValueError`` if a decoded value does not meet :attr:`constraints`."""
        if self.constraints:
            self.kind.pack([value], _ALONE)

    def check_cost(self, data: bytes) -> None:
        """Charge the work of decoding a caller's ``data`` to the call's budget of steps.

        Raises if the budget is used up, or if too many keys have the same hash.
        """
        if len(data) > _UNCOUNTED_BYTES:
            counts = PackedCounts(data, len(data))
            spend(counts.containers * (2 if self.fields else 1))
            if self._has_decimals:
                spend(counts.decimal_steps, "An integer in it is too large")
            if not counts.has_long_map and not self._hashed[0]:
                return
        self.check_keys(data)

    def check_keys(self, data: bytes) -> None:
        """Raise ``ValueError`` if too many keys in a caller's ``data`` have the same hash."""
        if len(data) > HARMLESS_BYTES:
            check_keys(data, *self._hashed)

    def parse(self, text: str) -> object:
        """The value that a word of a command line stands for.

        The word is taken as text where the type is written as text (also a date, UUID, decimal or
        enum), and else as JSON. An enum's member may be named, too. The user's hooks and validators
        run, as when a caller makes the value. Raises if the word stands for no value of the type.
        """
        annotation = self.annotation
        if annotation in (bytes, bytes | None):
            return text.encode()
        for cls in () if str in self.kind.classes else self.kind.classes:
            if issubclass(cls, enum.Enum) and text in cls.__members__.keys() - _values_of(cls):
                return cls[text]
        if self._native is None or self._has_pydantic:
            with suppress(ValueError):
                return self.kind.made(text, is_json=True)
            return self.kind.made(loose_json(text), is_json=True)
        with suppress(msgspec.ValidationError):
            return msgspec.convert(text, annotation)
        try:
            loose = loose_json(text, _NATIVE_STEPS)
        except msgspec.DecodeError:
            if not self.is_flat:
                raise
            return msgspec.convert(text, annotation, strict=False)  # such as True or nan
        self.check_keys(encode_unsorted(loose))
        value = msgspec.json.decode(text, type=annotation)
        if self.fields:
            self._check_nothing_dropped(loose, value)
        return value

    def _check_nothing_dropped(self, given: object, value: object) -> None:
        """Raise ``ValueError`` if ``given``, the untyped form from which ``value`` was decoded, has
        a field that the value's class lacks. msgspec would ignore such a field.
        """
        kept = keys_in(decode_untyped(encode_again(value)))
        if dropped := keys_in(given).difference(kept, self.fields):
            raise ValueError(f"there is no field {min(dropped)[:100]!r}")


def _fields_of(kind: ValueKind) -> tuple[str, ...]:
    if isinstance(kind, ObjectKind):
        return tuple(field.key for field in kind.fields)
    if isinstance(kind, ClassUnionKind):
        return tuple(kind.keys.values())
    return kind.keys if isinstance(kind, TypedDictKind) else ()


def _values_of(cls: type[enum.Enum]) -> list[object]:
    return [each.value for each in cls]


def _mixes_enums(kind: ValueKind) -> bool:
    """True if ``kind`` is a union of an enum with bools or floats."""
    has_enum = any(issubclass(cls, enum.Enum) for cls in kind.classes)
    return has_enum and (bool in kind.classes or float in kind.classes)


def _has_known_hash(kind: ValueKind) -> bool:
    """True if a caller can choose the hashes of such keys. Hashes of texts depend on a secret."""
    return not all(issubclass(cls, str | bytes | enum.Enum | None) for cls in kind.classes)
