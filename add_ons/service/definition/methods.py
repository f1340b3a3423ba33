"""One marked method of a service: checking, encoding and decoding the arguments."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import takewhile
from typing import Annotated, Any, Final, get_args, get_origin, get_type_hints
from uuid import UUID
from zlib import crc32

from trex_paxos.core.machine import RESULT_BYTES_MAX
from trex_paxos.core.metadata.calls import (
    CallResult,
    Lost,
    Masked,
    MethodSummary,
    Returned,
    ServiceCall,
    encode_request,
)
from trex_paxos.service.definition.coroutines import as_plain
from trex_paxos.service.definition.keys import bucket_of
from trex_paxos.service.definition.marks import ClassFaults, MethodMark, ServiceError
from trex_paxos.service.values.codec import Codec
from trex_paxos.service.values.for_callers.hiding import ResultMask
from trex_paxos.service.values.hashes import HARMLESS_BYTES
from trex_paxos.service.values.kinds import shown
from trex_paxos.service.values.locks import LocalKind
from trex_paxos.service.values.objects import ObjectKind
from trex_paxos.service.values.packing import check_depth, decode_untyped, keys_in
from trex_paxos.service.values.steps import StepBudget, path_of
from trex_paxos.service.values.validation import fault_in

VALUE_BYTES_MAX: Final = RESULT_BYTES_MAX - 16
"""Largest encoded result of a method, in bytes."""

_Parameter: Final = inspect.Parameter
_KEY_TYPES: Final = (str, bytes, int, UUID)


def codec_for(what: str, annotation: object, *, is_argument: bool = False) -> Codec:
    """The codec for the type ``annotation``.

    ``what`` names the attribute or argument in messages. Raises :class:`ServiceError` if the type
    cannot be replicated.
    """
    try:
        return Codec(annotation, is_argument=is_argument)
    except (TypeError, NameError, RecursionError) as error:
        raise ServiceError(f"{what} has a type that cannot be replicated: {error}") from error


def _sent_codec(what: str, annotation: object, *, is_argument: bool = False) -> Codec:
    """As :func:`codec_for`, for an argument or a result.

    Also raises :class:`ServiceError` if the type holds a lock, a logger or a table of SQLAlchemy,
    which a call cannot carry.
    """
    codec = codec_for(what, annotation, is_argument=is_argument)
    for kind in codec.kind.within():
        if isinstance(kind, LocalKind):
            raise ServiceError(
                f"{what} holds a {kind.name}, which a call cannot carry. Use a type without it"
            )
        if isinstance(kind, ObjectKind) and hasattr(kind.cls, "_sa_class_manager"):
            raise ServiceError(
                f"{what} holds a {kind.name}, which is a table of SQLModel or SQLAlchemy. Its "
                "objects belong to a session, so a call cannot carry them. Use a class with the "
                "same fields that is no table, such as a SQLModel without table=True"
            )
    return codec


def hints_of(what: str, annotated: object, names: dict[str, Any]) -> dict[str, Any]:
    """The evaluated annotations of a class or function.

    The annotations may use ``names`` as well as the module's globals. Raises :class:`ServiceError`
    if one cannot be evaluated. ``what`` names ``annotated`` in that message.
    """
    try:
        return get_type_hints(annotated, localns=names or None, include_extras=True)
    except Exception as error:
        raise ServiceError(
            f"an annotation of {what} cannot be evaluated: {error}. Define or import its types at "
            "the top level of the module, and not only for the type checker"
        ) from error


class Method:
    """The method ``name`` of the class ``owner``.

    If the method cannot be called through a cluster, the constructor adds to ``faults`` or raises
    :class:`ServiceError`.
    """

    def __init__(
        self,
        owner: type,
        name: str,
        function: Callable[..., Any],
        mark: MethodMark,
        faults: ClassFaults,
    ) -> None:
        self.name: Final = name
        self.is_command: Final = mark.is_command
        self.level: Final = mark.level
        self.title: Final = f"{owner.__name__}.{name}"
        self.function: Final = as_plain(self.title, function)
        """The function that a replica calls, which is never async."""
        is_async_generator = map(inspect.isasyncgenfunction, (function, inspect.unwrap(function)))
        if inspect.isgeneratorfunction(function) or any(is_async_generator):
            raise ServiceError(f"{self.title} is a generator. Return a list instead")
        parameters = list(inspect.signature(function).parameters.values())[1:]
        self._signature = inspect.Signature(parameters)
        inner = {key: each for key, each in vars(owner).items() if isinstance(each, type)}
        hints = hints_of(self.title, function, inner)
        self.parameters: Final[dict[str, Codec]] = {}
        for parameter in parameters:
            with faults.noting():
                self.parameters[parameter.name] = self._codec(parameter, hints)
        if "return" not in hints:
            raise ServiceError(
                f"{self.title} has no annotation for its result. Add one, such as `-> None`"
            )
        self.result: Final = _sent_codec(f"the result of {self.title}", hints["return"])
        self.mask: Final = ResultMask(self.result.kind)
        codecs = self.parameters.values()
        self.takes_objects: Final = any(codec.fields for codec in codecs)
        self.has_validators: Final = any(it.runs_code for each in codecs for it in each.constraints)
        """True if checking the arguments runs code that may take long."""
        self.required: Final = {each.name for each in parameters if each.default is each.empty}
        self._positional = [each.name for each in parameters if each.kind != each.KEYWORD_ONLY]
        self._unnamed = [each.name for each in parameters if each.kind == each.POSITIONAL_ONLY]
        self.key: Final = None if mark.key is None else self._checked_key(mark.key)
        """The argument that decides the bucket of a call."""

    def _checked_key(self, key: str) -> str:
        if key not in self.required:
            raise ServiceError(
                f"the key of {self.title} is {key!r}. It must name an argument without a default"
            )
        # Without a codec, the argument's fault is already recorded.
        codec = self.parameters.get(key)
        if codec and _plain(codec.kind.wire) not in _KEY_TYPES:
            raise ServiceError(
                f"the key {key!r} of {self.title} is {codec.name}. A key is a str, bytes, int "
                "or UUID"
            )
        return key

    def _codec(self, parameter: inspect.Parameter, hints: dict[str, Any]) -> Codec:
        what = f"the argument {parameter.name!r} of {self.title}"
        if parameter.kind in (_Parameter.VAR_POSITIONAL, _Parameter.VAR_KEYWORD):
            raise ServiceError(f"{what} takes any number of values. Use a list or a dict")
        if parameter.name not in hints:
            raise ServiceError(f"{what} has no annotation. Give its type")
        return _sent_codec(what, hints[parameter.name], is_argument=True)

    @property
    def summary(self) -> MethodSummary:
        """A description of this method, for a caller that does not have the class."""
        listed = ", ".join(
            f"{name}: {self.parameters[name].name}"
            + ("" if name in self.required else f" = {each.default!r}")
            for name, each in self._signature.parameters.items()
        )
        return MethodSummary(
            self.name,
            self.is_command,
            self.level,
            f"({listed}) -> {self.result.name}",
            (inspect.getdoc(self.function) or "").partition("\n")[0],
            tuple(self.parameters),
        )

    def names_in(self, call: ServiceCall | None = None) -> list[str]:
        """The names that a class must know to run ``call``.

        These are the names of this method, and of the arguments and fields that the call uses.
        Without a call, returns all names that this method knows.
        """
        names = [self.name, *([f"{self.name}(key={self.key})"] if self.key else [])]
        for name, codec in self.parameters.items():
            if call is None or name in call.arguments:
                fields = set(codec.fields)
                if call is not None and fields:
                    fields &= keys_in(decode_untyped(call.arguments[name]))
                inner = [name, *(f"{name}.{field}" for field in sorted(fields))]
                names += [f"{self.name}({each})" for each in inner]
        return names

    def encode_call(self, args: Sequence[object], kwargs: Mapping[str, object]) -> bytes:
        """The request for a call with these arguments. Raises ``TypeError`` for a bad argument."""
        arguments, bucket = {}, None
        for name, value in self._bound(args, kwargs):
            codec = self.parameters[name]
            try:
                if codec.may_be_deep:
                    check_depth(value)
                arguments[name] = data = codec.encode(value)
                codec.check(data)
                if name == self.key:
                    bucket = bucket_of(codec.decode(data))
            except Exception as error:
                raise self._bad(name, error) from error
        return encode_request(ServiceCall(self.name, self.level, arguments, bucket))

    def parse_call(self, texts: Sequence[str], named: Mapping[str, str]) -> bytes:
        """As :meth:`encode_call`, for the words of a command line.

        ``texts`` are the arguments by position, and ``named`` are those by name.
        """
        values = {}
        for name, text in self._bound(texts, named):
            try:
                values[name] = self.parameters[name].parse(text)
            except Exception as error:
                raise self._bad(name, error) from error
        return self.encode_call(*self._split(values))

    def call_from_json(self, given: Mapping[str, object]) -> bytes:
        """The encoded call of this method with the arguments ``given``, as decoded JSON by name.

        Each name must be one of the method's parameters. Raises ``TypeError`` for a bad value.
        """
        values = {}
        for name, loose in given.items():
            codec = self.parameters[name]
            try:
                values[name] = codec.kind.made(loose, is_json=True)
            except Exception as error:
                raise self._bad(name, error) from error
        args = [values.pop(name) for name in takewhile(given.__contains__, self._unnamed)]
        return self.encode_call(args, values)

    def decode_call(
        self, call: ServiceCall, *, is_logged: bool = False, is_below_6: bool = False
    ) -> tuple[list[Any], dict[str, Any]]:
        """The arguments of ``call``, by position and by name.

        Raises ``TypeError`` if an argument is unknown, missing or invalid. If ``is_logged``, the
        call was already accepted into the log, so no newer limit applies. ``is_below_6`` decodes by
        the rules below feature level 6.
        """
        if is_logged or sum(map(len, call.arguments.values())) <= HARMLESS_BYTES:
            return self._decoded(call, is_logged=is_logged, is_below_6=is_below_6)
        with StepBudget():
            return self._decoded(call, is_logged=False, is_below_6=is_below_6)

    def _decoded(
        self, call: ServiceCall, *, is_logged: bool, is_below_6: bool
    ) -> tuple[list[Any], dict[str, Any]]:
        values = {}
        for name, data in call.arguments.items():
            if (codec := self.parameters.get(name)) is None:
                raise TypeError(f"{self.title} has no argument {name[:100]!r}")
            try:
                if not is_logged and len(data) > HARMLESS_BYTES:
                    codec.check_cost(data)
                decode = codec.decode_below_6 if is_below_6 else codec.decode
                values[name] = value = decode(data, is_whole=True)
                if codec.may_be_deep:
                    check_depth(value)
                if codec.constraints and not is_logged and not is_below_6:
                    codec.check_constraints(value)
            except MemoryError:
                raise
            except Exception as error:
                raise self._bad(name, error) from error
        if len(values) < len(self.parameters) and not self.required <= values.keys():
            raise TypeError(f"{self.title} needs the argument {min(self.required - {*values})!r}")
        if self.key:
            self._check_bucket(call, self.key, values[self.key])
        return self._split(values) if self._unnamed else ([], values)

    def masked(self, result: CallResult) -> CallResult:
        """Convert ``result`` for a caller without the class: hide what pydantic would hide.

        That is secrets and excluded fields. Returns ``Lost`` if the value cannot be converted. A
        result other than ``Returned`` is returned unchanged.
        """
        if not isinstance(result, Returned):
            return result
        try:
            self.result.check_no_key_lost(result.value)
        except ValueError as error:
            return Lost(str(error))
        try:
            shown = self.mask.encode(self.result.decode(result.value))
        except MemoryError:
            raise
        except Exception as error:  # noqa: BLE001 - the message may quote hidden data
            return Lost(f"writing its result as pydantic does raised {type(error).__name__}")
        if len(shown) > VALUE_BYTES_MAX:
            return Lost(f"its result has {len(shown)} bytes, and the limit is {VALUE_BYTES_MAX}")
        return Masked(shown, crc32(result.value).to_bytes(4))

    def _check_bucket(self, call: ServiceCall, key: str, value: Any) -> None:  # noqa: ANN401
        try:
            bucket = bucket_of(value)
        except ValueError as error:
            raise self._bad(key, error) from error
        if call.bucket != bucket:
            raise TypeError(
                f"{self.title} has the key {key!r} here, but not at its caller. Run the same class "
                "everywhere"
            )

    def _split(self, values: dict[str, Any]) -> tuple[list[Any], dict[str, Any]]:
        """Split ``values`` into the positional-only arguments and the arguments by name."""
        return [values.pop(name) for name in self._unnamed if name in values], values

    def _bound(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Iterable[tuple[str, Any]]:
        if not kwargs and len(args) == len(self._positional) == len(self.parameters):
            return zip(self._positional, args)  # noqa: B905 - over ten times as fast as bind
        try:
            if by_name := kwargs.keys() & self._unnamed:
                # bind() may drop such a name.
                raise TypeError(f"{min(by_name)!r} can only be given by position")
            return self._signature.bind(*args, **kwargs).arguments.items()
        except TypeError as error:
            raise TypeError(f"{self.title}{self.summary.signature}: {error}") from None

    def _bad(self, name: str, error: Exception) -> TypeError:
        expected = self.parameters[name].name
        inner, fault = fault_in(error)
        if path := (*path_of(error), *inner):
            place = ".".join(each[:100] if isinstance(each, str) else shown(each) for each in path)
            fault = f"at {name}.{place}: {fault}"
        return TypeError(f"the argument {name!r} of {self.title} must be {expected}: {fault}")


def _plain(annotation: object) -> object:
    return get_args(annotation)[0] if get_origin(annotation) is Annotated else annotation
