"""The state machine of a service: a user's class and the metadata, which share one log."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator, Mapping
from contextvars import Context
from functools import partial
from time import perf_counter_ns
from types import MethodType
from typing import Any, Final
from zlib import crc32

from msgspec.structs import asdict, replace

from trex_paxos.core.levels import SERVICES_LEVEL
from trex_paxos.core.machine import TooOld, message_of, service_machine
from trex_paxos.core.metadata.calls import (
    CallResult,
    Declined,
    Lost,
    Moved,
    ParsedCall,
    Returned,
    ServiceCall,
    ServiceDescribe,
    ServiceHead,
    ServiceParse,
    ServiceParseJson,
    ServiceRaise,
    ServiceRequest,
    ServiceSchema,
    ShardRequest,
    StateHead,
    decode_request,
    encode_call_result,
    encode_request,
    is_service,
    joined_state,
    split_state,
)
from trex_paxos.core.metadata.commands import CommandError
from trex_paxos.core.metadata.service_machine import BaseServiceMachine
from trex_paxos.core.metadata.state import StateError
from trex_paxos.core.wire.messages import ServiceFigures
from trex_paxos.service.calls.counts import counts_for
from trex_paxos.service.calls.edits import Edits
from trex_paxos.service.calls.figures import MethodPages, Page
from trex_paxos.service.calls.kept_calls import KEPT_LAYOUT, KeptCalls, decode_kept
from trex_paxos.service.calls.long_requests import RequestReader
from trex_paxos.service.calls.origin import decode_origin, naming_versions, origin_of
from trex_paxos.service.calls.outcomes import is_listed, raised_of
from trex_paxos.service.calls.schemas import ServiceSchemas
from trex_paxos.service.calls.watching.watch import INIT, CommandWatch
from trex_paxos.service.definition.context import MOMENT, CommandMoment, with_room
from trex_paxos.service.definition.databases import begun, ended
from trex_paxos.service.definition.methods import VALUE_BYTES_MAX, Method
from trex_paxos.service.definition.notices import Notices
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.definition.versions import object_versions
from trex_paxos.service.instances import as_query, check_restorable, new_instance
from trex_paxos.service.snapshots import state
from trex_paxos.service.values.packing import encode_unsorted

SHARDS: Final = "any keys"
"""The name that a sharded class adds to ``interface``, the names that voters compare to learn which
calls all of them can apply.

Only a sharded class can apply the steps of a bucket's move.
"""

_NONE: Final = encode_call_result(Returned(encode_unsorted(None)))


class ClassTooOld(TooOld):
    """The log holds a call or a level that this version of the user's class does not know."""

    def __str__(self) -> str:
        return (
            f"{self._what}. Start this replica with a version of the class that knows it. Its "
            "files are intact, and it goes on from them"
        )


class ServiceMachine(BaseServiceMachine):
    """A replica of the class ``cls``.

    Create the machine in the thread that applies commands, because a SQLite connection belongs to
    one thread. Raises ``ServiceError`` if the class cannot work.

    A method's exception is a result, and only an open SQLite transaction is undone. So ``apply``
    raises only ``TooOld`` and ``MemoryError``.
    """

    def __init__(self, cls: type) -> None:
        super().__init__()
        self.service: Final = service_of(cls)
        self.cls = self.service.cls
        self.name = service_machine(self.service.name)
        self.reader: Final = RequestReader(self.service)
        self.shape: Final = self.service.shape
        if self.service.has_own_snapshot:
            object_versions(cls)  # reads the source now, before a deployment replaces the files
        commands = [each for each in self.service.methods.values() if each.is_command]
        self.result_fields: Final = " ".join(sorted({*map(_fields_in_result, commands)} - {""}))
        """The field names in the commands' results.

        Versions of the class that differ in these names encode equal results as different bytes.
        """
        names = [name for each in commands for name in each.names_in()]
        names += [SHARDS] if self.service.keys else []
        self.interface = frozenset(crc32(name.encode()) for name in names)
        self.notices: Final = Notices()
        """Warnings about the class, for the log, ``trex status`` and ``trex doctor``."""
        self.watch: Final = CommandWatch(self.service, self.notices)
        self.instance: Any = new_instance(self.service, partial(self.watch.run, INIT))
        """The instance of the user's class. A restore replaces the instance."""
        self.origin: Final = origin_of(self.service)
        self.rerun: KeptCalls | None = None
        """The calls that a restore has run again, because its snapshot held calls."""
        self.writer: Final = state.StateWriter(self.service, self.notices)
        check_restorable(self.service, self.instance)
        self.service_level = 1
        self.service_level_known = self.service.level_known
        self.request_slot = 0
        """The newest slot with a request for the service that this machine has applied."""
        self.counts: Final = counts_for(self.service.methods.values())
        self._pages: Final = MethodPages(self.counts.values())
        self.replies = {}
        self.before_command: Callable[[Method, int, object, bytes], None] | None = None
        """Like ``after_command``, but called before the command runs, and also given the encoded
        command.
        """
        self.after_command: Callable[[Method, int, object], None] | None = None
        """Called with the method, slot and instance after each command. Must not raise."""
        self._time_ms = 0
        self._databases = self.service.initial.databases
        self._loaded: tuple[bytes, StateHead, bytes, Any, Edits] | None = None

    @property
    def warnings(self) -> tuple[str, ...]:
        """The warnings about the service's class, for the log and the operator's tools."""
        return self.notices.texts

    def report_warnings_to(self, report: Callable[[str], None]) -> None:
        """Give ``report`` each warning about the service's class."""
        self.notices.report_to(report)

    def figures(self, size: tuple[int, int]) -> ServiceFigures:
        """The call counts of all methods, for the metrics.

        ``size`` is the bytes of the encoded state, and the slot at which they were counted.
        """
        return self._figures(size, self._pages.whole())

    def figures_page(self, size: tuple[int, int], now_s: float) -> ServiceFigures | None:
        """The call counts of the next few methods, or None if the last were taken too recently.

        ``size`` is as for :meth:`figures`.
        """
        page = self._pages.next_page(now_s)
        return None if page is None else self._figures(size, page)

    def service_level_command(self, level: int) -> bytes:
        """The command that raises the service's level."""
        return encode_request(ServiceRaise(level))

    def why_no_call(self, command: bytes) -> str:
        """Why a leader must not propose a client's command for the service, or "" if the leader
        may. Any replica with the same class can run a command that passes this check.
        """
        try:
            call = decode_request(command)
            if encode_request(call) != command:  # a surplus field may nest too deep for a replica
                return "the request has fields or an encoding that this voter does not know"
            if not isinstance(call, ServiceCall):
                return self._why_not_proposed(call)
            self._method(call, is_command=True)
            self.reader.read(command, call, self.level)
        except (CommandError, TypeError) as error:
            return str(error)
        return ""

    def why_too_new(self, command: bytes, lacking: Mapping[int, frozenset[int]]) -> str:
        """Why ``command`` would stop a voter whose class lacks a method, argument or field that the
        call uses, or "". ``lacking`` has the hashes of the missing names, by voter.
        """
        call = decode_request(command)
        names = self.reader.names_in(command, call) if isinstance(call, ServiceCall) else [SHARDS]
        for name in names:
            for voter, hashes in lacking.items():
                if crc32(name.encode()) in hashes:
                    return (
                        f"voter {voter} runs a version of {self.service.name} without {name}, and "
                        "would stop at this call. Upgrade all voters first"
                    )
        return ""

    def why_not_reached(self, method: str, level: int) -> str:
        """Why a method of ``level`` cannot be called yet, or "" if the level has been reached."""
        if level <= self.service_level:
            return ""
        return (
            f"{self.service.name}.{method[:100]} needs level {level} of the service, and the "
            f"cluster is at level {self.service_level}. An admin can raise it: `trex upgrade raise`"
        )

    def apply(self, slot: int, command: bytes) -> bytes:
        """Apply a command of the service or of the metadata, and return the encoded result.

        An exception of the user's method is a result too. Raises ``TooOld`` if this program or
        class cannot run the command, and ``MemoryError`` if the method runs out of memory.
        """
        if not is_service(command):
            return super().apply(slot, command)
        self.changes = ()
        self.request_slot = slot
        try:
            request = decode_request(command)
        except CommandError as error:
            raise TooOld(f"slot {slot} holds an unknown command for a service") from error
        if isinstance(request, ServiceRaise):
            self._check_level(request.level)
            self.service_level = max(self.service_level, request.level)
            return _NONE
        if isinstance(request, ShardRequest):
            return encode_call_result(self._apply_to_shards(slot, request))
        if not isinstance(request, ServiceCall) or request.level > self.service_level:
            return encode_call_result(Declined("this is no command of the service's level"))
        try:
            method = self._method(request, is_command=True)
            args, kwargs = self.reader.logged(slot, request, self.level)
        except TypeError as error:
            # The leader's class accepted the call, so skipping it would diverge.
            raise ClassTooOld(f"the call in slot {slot} does not fit: {error}") from error
        if isinstance(instance := self._instance_for(request), Moved):
            return encode_call_result(instance)
        self._time_ms = max(self._time_ms, self.slot_time_ms())
        context = Context()  # without the program's variables, such as the precision of decimals
        context.run(MOMENT.set, CommandMoment(slot, self.service_level, self._time_ms))
        try:
            if self.before_command is not None:
                self.before_command(method, slot, instance, command)
            began_ns, run = perf_counter_ns(), with_room
            if began_ns >= self.watch.due_ns[method.name]:
                run = partial(self.watch.run, method.name, with_room)
            result = run(context.run, self._run, slot, instance, method, args, kwargs)
            self.counts[method.name].add(began_ns, result)
            if self.after_command is not None:
                self.after_command(method, slot, instance)
            if request.is_masked:
                result = with_room(Context().run, method.masked, result)
            return encode_call_result(result)
        except MemoryError as error:
            raise MemoryError(
                f"{method.title} ran out of memory in slot {slot}, and runs again at the next "
                "start. Give this replica more memory, or give all replicas a version of the class "
                "that refuses this call"
            ) from error

    def preparation(self, slot: int, command: bytes) -> Callable[[], None] | None:
        """Work that a thread can do before ``command`` is applied, or None.

        For a large call of the service, the work is to decode the arguments.
        """
        if is_service(command):
            return self.reader.preparation(slot, command, self.level)
        return super().preparation(slot, command)

    def bound(self, query: Method, instance: object) -> Callable[..., Any]:
        """The method ``query``, bound to ``instance``, and wrapped so that reading a defaultdict
        adds no key.
        """
        plain = MethodType(query.function, instance)
        return as_query(self.service, instance, self.writer.capturing, plain)

    def query(self, query: bytes) -> bytes:
        """Answer a query of the service or of the metadata.

        A bad query of the service raises nothing: the encoded answer says why the query was
        declined.
        """
        if not is_service(query):
            return super().query(query)
        try:
            return encode_call_result(self._answer(query))
        except (CommandError, TypeError, MemoryError) as error:
            return encode_call_result(Declined(str(error) or "the voter is out of memory"))

    def snapshot(self) -> Iterator[bytes]:
        """Encode the current state. Reading the chunks may raise ``StateUnwritable``."""
        origin = self.origin.encode(self.level)
        head = StateHead(**asdict(self._head()), layout=self.service.layout.data, origin=origin)
        return joined_state(head, super().snapshot(), self._captured())

    def snapshot_of_calls(self, kept: KeptCalls) -> Iterator[bytes]:
        """Like :meth:`snapshot`, for a service's state that cannot be written. In its place, store
        ``kept``: an earlier state and the commands since.
        """
        head = StateHead(**asdict(self._head()), layout=KEPT_LAYOUT)
        return joined_state(head, super().snapshot(), [kept.encode()])

    def prepare_restore(self, data: bytes | None) -> None:
        """Decode the snapshot ``data`` ahead of :meth:`restore`. None drops what was decoded."""
        self._loaded = None if data is None else self._load(data)
        super().prepare_restore(self._loaded and self._loaded[2])

    def restore(self, data: bytes) -> None:
        """Replace the state with the snapshot ``data``.

        Raises ``StateError`` if the class cannot load the snapshot, and ``TooOld`` if the snapshot
        needs newer code. The state is then unchanged.
        """
        ready, self._loaded = self._loaded, None
        _, head, metadata, loaded, edits = ready if ready and ready[0] is data else self._load(data)
        with naming_versions(self.service, head.origin):
            try:
                is_kept = isinstance(loaded, KeptCalls)
                instance = self._rerun(loaded) if is_kept else self._restored(loaded)
            except MemoryError, StateError:
                raise
            except Exception as error:
                why = f"{self.service.name} cannot load the snapshot: {error!r}"
                raise StateError(why) from error
        super().restore(metadata)
        self.instance, self.service_level, self._time_ms = instance, head.level, head.time_ms
        if warning := edits.warning(self.instances()):
            self.notices.tell(warning)

    # --- what a sharded service does otherwise ----------------------------------------------

    def instances(self) -> list[object]:
        """The user's objects that hold the state."""
        return [self.instance]

    def _instance_for(self, call: ServiceCall) -> object:  # noqa: ARG002
        """The instance that runs ``call``, or :class:`Moved` if the service is sharded and this
        group does not serve the call's bucket.
        """
        return self.instance

    def _placed(self, parsed: ParsedCall) -> ParsedCall:
        """Return ``parsed``, or a fault if the call is for another group of a sharded service."""
        return parsed

    def _why_not_proposed(self, request: ServiceRequest) -> str:  # noqa: ARG002
        return "a client can only call the commands of the service"

    def _apply_to_shards(self, slot: int, request: ShardRequest) -> CallResult:  # noqa: ARG002
        raise ClassTooOld(f"slot {slot} is for a sharded class, and this one has no keys")

    def _answer_of_shards(self, request: ShardRequest) -> CallResult:  # noqa: ARG002
        return Declined(self._not_sharded())

    def _packed_buckets(self) -> bytes:
        return b""

    def _captured(self) -> Iterator[bytes]:
        return self.writer.captured([self.instance], self.level)[0]

    def _state_from(self, data: bytes, decode: Callable[[bytes], Any]) -> Any:  # noqa: ANN401
        return decode(data)

    def _restored(self, loaded: Any) -> object:  # noqa: ANN401 - from _state_from
        return state.restored(self.service, loaded)

    # --- helpers ----------------------------------------------------------------------------

    def _figures(self, size: tuple[int, int], page: Page) -> ServiceFigures:
        buckets = self._packed_buckets()
        return ServiceFigures(self.service_level, *size, page.first, page.methods, buckets)

    def _not_sharded(self) -> str:
        return f"the class {self.service.name} of these voters has no keys, so it is not sharded"

    def _head(self) -> ServiceHead:
        service = self.service
        levels = self.service_level, service.level_known
        return ServiceHead(service.name, *levels, self._time_ms, bool(service.keys))

    def _load(self, data: bytes) -> tuple[bytes, StateHead, bytes, Any, Edits]:
        head, metadata, own = split_state(data)
        if head is None or head.name != self.service.name:
            found = "no service" if head is None else f"the service {head.name!r}"
            raise StateError(f"the snapshot holds {found}, and this is {self.service.name!r}")
        if head.is_sharded != bool(self.service.keys):
            raise StateError(
                f"the class that wrote the snapshot {'had' if head.is_sharded else 'had no'} keys. "
                "A cluster cannot change that: start it with that class"
            )
        self._check_level(head.level)
        origin = decode_origin(head.origin)
        edits = Edits(self.service, origin, own)
        if head.layout == KEPT_LAYOUT:
            return data, head, metadata, decode_kept(own), edits
        decode = partial(
            state.decoded,
            self.service,
            is_newer=head.level_known > self.service.level_known,
            layout=head.layout,
            is_of_level_9=origin.prints is not None,
        )
        with naming_versions(self.service, head.origin):
            loaded = self._state_from(own, decode)
        return data, head, metadata, loaded, edits

    def _rerun(self, kept: KeptCalls) -> object:
        """Rebuild the instance from ``kept``: an earlier state and the commands since.

        A second machine runs the calls, because they may fail.
        """
        second = type(self)(self.service.cls)
        warning = kept.run(second, self.service.cls)
        self.rerun = replace(kept, base=b"")
        for text in filter(None, (warning, *second.notices.texts)):
            self.notices.add(text, text)
        return second.instance

    def _check_level(self, level: int) -> None:
        if level > self.service.level_known:
            raise ClassTooOld(
                f"the service {self.service.name} is at level {level}, and this class knows levels "
                f"up to {self.service.level_known}"
            )

    def _named(self, name: str) -> Method:
        if (method := self.service.methods.get(name)) is None:
            raise TypeError(f"the service {self.service.name} has no method {name[:100]!r}")
        return method

    def _method(self, call: ServiceCall, *, is_command: bool) -> Method:
        """The method that ``call`` may run now.

        Raises ``TypeError`` if the method is unknown, needs a higher service level, or is not of
        the kind that ``is_command`` says, or if the call names a bucket and the class is not
        sharded.
        """
        if call.level > self.service_level:
            raise TypeError(self.why_not_reached(call.method, call.level))
        method = self.service.methods.get(call.method) or self._named(call.method)
        if method.level > self.service_level:
            raise TypeError(self.why_not_reached(method.name, method.level))
        if call.bucket is not None and not self.service.keys:
            raise TypeError(self._not_sharded())
        if method.is_command != is_command:
            raise TypeError(f"{method.title} is a {'query' if is_command else 'command'} here")
        return method

    def _answer(self, query: bytes) -> CallResult:
        match decode_request(query):
            case ServiceCall() as call:
                method = self._method(call, is_command=False)
                args, kwargs = self.reader.read(query, call, self.level)
                if isinstance(instance := self._instance_for(call), Moved):
                    return instance
                count = self.counts[method.name]
                result = count.add(perf_counter_ns(), self._run(0, instance, method, args, kwargs))
                return method.masked(result) if call.is_masked else result
            case ServiceDescribe():
                summaries = [method.summary for method in self.service.methods.values()]
                return Returned(encode_unsorted(summaries))
            case ServiceParse(name) as words:
                self._named(name)
                return Returned(self.reader.read(query, words, self.level))
            case ServiceParseJson() as request:
                return Returned(encode_unsorted(self._parsed(query, request)))
            case ServiceSchema():
                return Returned(encode_unsorted(ServiceSchemas(self.service).report))
            case ServiceRaise():
                return Declined("this is no query")
            case request:
                return self._answer_of_shards(request)

    def _parsed(self, query: bytes, request: ServiceParseJson) -> ParsedCall:
        name = request.method
        if (method := self.service.methods.get(name)) is None:
            known = ", ".join(self.service.methods)
            why = f"{self.service.name} has no method {name[:100]!r}. It has {known}"
            return ParsedCall(fault="unknown_method", why=why)
        if why := self.why_not_reached(name, method.level):
            return ParsedCall(fault="level", why=why)
        try:
            call = self.reader.read(query, request, self.level)
        except TypeError as error:  # the message may quote much of the body
            return ParsedCall(fault="invalid", why=message_of(error))
        return self._placed(ParsedCall(call, method.is_command))

    def _run(
        self, slot: int, instance: object, method: Method, args: list[Any], kwargs: dict[str, Any]
    ) -> CallResult:
        databases = self._databases if method.is_command else ()
        try:
            if databases and self.level >= SERVICES_LEVEL:
                begun([getattr(instance, name) for name in databases])
            is_kept = False
            try:
                if method.is_command or not self.service.initial.has_defaultdicts:
                    value = method.function(instance, *args, **kwargs)
                else:
                    value = self.bound(method, instance)(*args, **kwargs)
                is_kept = True
            finally:
                if databases:  # a failed commit is the command's error
                    connections = [getattr(instance, name) for name in databases]
                    ended(connections, is_kept=is_kept, level=self.level)
        except BaseException as error:
            if _is_of_this_host(error, method):
                raise
            if isinstance(error, Exception) and not is_listed(error, self.service):
                self.on_error(method.name, slot, error)
            return raised_of(error, self.service, level=self.level)
        try:
            is_old = method.is_command and self.level < SERVICES_LEVEL
            data = (method.result.encode_below_6 if is_old else method.result.encode)(value)
        except Exception as error:
            if _is_of_this_host(error, method):
                raise
            return Lost(f"its result cannot be encoded: {error}"[:1000])
        if len(data) > VALUE_BYTES_MAX:
            return Lost(f"its result has {len(data)} bytes, and the limit is {VALUE_BYTES_MAX}")
        return Returned(data)


def _fields_in_result(method: Method) -> str:
    forms = (form for kind in method.result.kind.within() for form in kind.forms())
    return "".join(step for form in forms for step in form.parts if step[0] == ".")


def _is_of_this_host(error: BaseException, method: Method) -> bool:
    """True if other replicas do not get ``error``, which therefore must not become a result."""
    if isinstance(error, KeyboardInterrupt):
        is_main = threading.current_thread() is threading.main_thread()
        return is_main and signal.getsignal(signal.SIGINT) is signal.default_int_handler
    return isinstance(error, MemoryError) and method.is_command
