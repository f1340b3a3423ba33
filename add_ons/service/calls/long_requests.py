"""Decoding ("reading") the arguments of a request, and finding the requests that are slow to read.

Reading needs the class, but no state. So a thread may read a long request ahead, while the voter's
loop goes on. The loop then gets a :class:`ReadAhead` in place of the request's bytes.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, TypeAlias

import msgspec

from trex_paxos.core.levels import MASKED_LEVEL, SERVICES_LEVEL, STORED_FIELDS_LEVEL
from trex_paxos.core.metadata.calls import (
    ServiceCall,
    ServiceParse,
    ServiceParseJson,
    decode_request,
    encode_request,
    is_service,
)
from trex_paxos.core.metadata.commands import CommandError
from trex_paxos.service.calls.schemas import ServiceSchemas
from trex_paxos.service.definition.methods import Method
from trex_paxos.service.definition.service import Service
from trex_paxos.service.values.packing import RUNS_SETTERS
from trex_paxos.service.values.steps import PackedCounts, StepBudget, values_in_json

QUICK_BYTES: Final = 64 << 10
"""A request with more bytes counts as slow to decode, whatever the content."""
QUICK_VALUES: Final = 1000
"""A call with more values counts as slow to decode, unless the call has at most SMALL_BYTES."""
SMALL_BYTES: Final = 4 << 10
"""Up to this size, counting a call's values would cost the loop more than it can save."""
QUICK_JSON_VALUES: Final = 200
"""A call in JSON, or from a command line, with more values counts as slow to decode."""


_WithArguments: TypeAlias = ServiceCall | ServiceParse | ServiceParseJson
_Arguments: TypeAlias = tuple[list[Any], dict[str, Any]]


class ReadAhead(bytes):
    """The bytes of a request that a thread has decoded, with the ``outcome`` or the ``fault``."""

    outcome: Any = None
    fault = ""
    names: list[str] | None = None
    """For a command, the names of the method, arguments and fields that the call uses."""


class RequestReader:
    """Decodes the requests for ``service``. ``level`` is always the cluster's feature level."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._schemas: ServiceSchemas | None = None
        self._prepared: dict[int, _Arguments] = {}
        """The arguments that :meth:`preparation` has decoded last, by the call's slot."""
        self._has_validators = any(each.has_validators for each in service.methods.values())

    def read(self, data: bytes, request: _WithArguments, level: int) -> Any:  # noqa: ANN401
        """Decode the arguments of a call. If ``request`` has the arguments as JSON or as words of a
        command line, return the encoded call that they stand for.

        ``data`` is the encoded ``request``, whose method must exist. ``level`` is the cluster's
        feature level. Raises ``TypeError`` if the arguments do not fit the method.
        """
        if type(data) is ReadAhead:
            if data.fault:
                raise TypeError(data.fault)
            return data.outcome
        method = self._service.methods[request.method]
        if isinstance(request, ServiceCall):
            return _arguments_of(method, request, level)
        with StepBudget():
            if isinstance(request, ServiceParse):
                call = method.parse_call(request.texts, request.named)
            else:
                self._schemas = self._schemas or ServiceSchemas(self._service)
                call = self._schemas.call_of(method, request.body)
        if method.mask and _may_mask(method, level):
            return encode_request(msgspec.structs.replace(decode_request(call), is_masked=True))
        return call

    def names_in(self, data: bytes, call: ServiceCall) -> list[str]:
        """The names of the method, arguments and fields that ``call`` uses.

        :meth:`read` must have accepted the call. ``data`` is the encoded call.
        """
        known = data.names if type(data) is ReadAhead else None
        return known or self._service.methods[call.method].names_in(call)

    def is_long(self, data: bytes) -> bool:
        """True if reading the command or query ``data`` may take more than a few milliseconds."""
        is_short_call = len(data) <= SMALL_BYTES and data[2:4] in (b"\x94\x01", b"\x95\x01")
        if (is_short_call and not self._has_validators) or not is_service(data):
            return False
        request, method = self._decoded(data)
        if request is None or method is None:
            return False
        if len(data) > QUICK_BYTES or method.has_validators:
            return True
        if isinstance(request, ServiceCall):
            return _is_large(request)
        if isinstance(request, ServiceParse):
            text = ",".join((*request.texts, *request.named.values())).encode()
        elif self._schemas is None:  # pydantic takes long to describe its classes
            return True
        else:
            text = request.body
        # Making an object runs the user's hooks, and unions of objects multiply the work.
        return method.takes_objects or values_in_json(text) > QUICK_JSON_VALUES

    def read_ahead(self, data: bytes, level: int) -> ReadAhead:
        """Decode a slow request (see :meth:`is_long`) in advance. Any thread may call this.

        ``level`` is the cluster's feature level. Returns the same bytes, with the outcome or the
        error message attached.
        """
        ahead, (request, method) = ReadAhead(data), self._decoded(data)
        if request is None or method is None:
            raise AssertionError("no such request is long")
        try:
            ahead.outcome = self.read(data, request, level)
            if isinstance(request, ServiceCall) and method.is_command:
                ahead.outcome, ahead.names = None, method.names_in(request)
        except (TypeError, MemoryError) as error:
            ahead.fault = str(error) or "the voter is out of memory"
        return ahead

    def logged(self, slot: int, call: ServiceCall, level: int) -> _Arguments:
        """Decode the arguments of the committed ``call`` in ``slot``, without the limits that apply
        to a new request.

        Returns the positional and the keyword arguments. ``level`` is the cluster's feature level.
        Raises ``TypeError`` if the arguments do not fit the method.
        """
        if self._prepared:
            prepared, self._prepared = self._prepared, {}
            if slot in prepared:
                return prepared[slot]
        method = self._service.methods[call.method]
        if level >= STORED_FIELDS_LEVEL:
            return method.decode_call(call, is_logged=True)
        return _with_setters(method, call, is_logged=True, is_below_6=level < SERVICES_LEVEL)

    def preparation(self, slot: int, command: bytes, level: int) -> Callable[[], None] | None:
        """A function that decodes the arguments of ``command`` in advance, in any thread, for
        :meth:`logged`.

        None unless the command is a large call. ``level`` is the cluster's feature level.
        """
        if len(command) <= SMALL_BYTES:
            return None
        call, method = self._decoded(command)
        if method is None or not isinstance(call, ServiceCall) or not _is_large(call):
            return None

        def prepare() -> None:
            self._prepared = {slot: self.logged(slot, call, level)}

        return prepare

    def _decoded(self, data: bytes) -> tuple[_WithArguments | None, Method | None]:
        with suppress(CommandError):
            if isinstance(request := decode_request(data), _WithArguments):
                return request, self._service.methods.get(request.method)
        return None, None


def _is_large(call: ServiceCall) -> bool:
    """True if ``call`` is too large to decode on the voter's loop."""
    packed = b"".join(call.arguments.values())
    if not SMALL_BYTES < len(packed) <= QUICK_BYTES:
        return len(packed) > QUICK_BYTES
    return PackedCounts(packed, QUICK_VALUES + 1).values > QUICK_VALUES


def _may_mask(method: Method, level: int) -> bool:
    return not method.is_command or level >= MASKED_LEVEL


def _arguments_of(method: Method, call: ServiceCall, level: int) -> object:
    if call.is_masked and not _may_mask(method, level):
        raise TypeError(f"this call needs feature level {MASKED_LEVEL}: run `trex upgrade raise`")
    arguments = method.decode_call(call)
    # The call must be readable at each feature level that may be in force when the call is applied.
    if method.is_command and level < STORED_FIELDS_LEVEL and method.takes_objects:
        _with_setters(method, call, is_logged=False, is_below_6=False)
    if method.is_command and level < SERVICES_LEVEL:
        _with_setters(method, call, is_logged=False, is_below_6=True)
    return arguments


def _with_setters(
    method: Method, call: ServiceCall, *, is_logged: bool, is_below_6: bool
) -> _Arguments:
    token = RUNS_SETTERS.set(True)
    try:
        return method.decode_call(call, is_logged=is_logged, is_below_6=is_below_6)
    finally:
        RUNS_SETTERS.reset(token)
