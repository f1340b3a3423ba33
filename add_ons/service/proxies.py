"""Proxies: objects with the methods of a service, which run them on the cluster.

A command is applied exactly once, and a query is linearizable. A proxy has no public names of its
own, so nothing can hide a method of the service.
"""

from __future__ import annotations

import functools
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar, cast

from trex_paxos.client.driver.driver import DEADLINE_S, IN_FLIGHT_MAX, Driver
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.machine import service_machine
from trex_paxos.core.metadata.calls import (
    Declined,
    Lost,
    Moved,
    Raised,
    Returned,
    decode_call_result,
)
from trex_paxos.core.metadata.commands import CommandError
from trex_paxos.core.request_errors import (
    Failed,
    OutcomeUnknown,
    Rejected,
    ResultLost,
    Unavailable,
)
from trex_paxos.core.wire.messages import Answer, Outcome
from trex_paxos.runtime.aio.own_task import in_own_task
from trex_paxos.runtime.identity.cluster_file import ClusterSource
from trex_paxos.service.calls.outcomes import error_of
from trex_paxos.service.definition.methods import Method
from trex_paxos.service.definition.service import Service, service_of
from trex_paxos.service.shards.groups import Folders, find_groups, open_groups
from trex_paxos.service.shards.router import Router

if TYPE_CHECKING:
    from trex_paxos.client.threaded import Threaded

T = TypeVar("T")


# --- opening --------------------------------------------------------------------------------


@in_own_task
async def connect_service(
    service: type[T],
    cluster: ClusterSource | Sequence[ClusterSource] = None,
    credentials: Folders = None,
    *,
    deadline_s: float = DEADLINE_S,
    in_flight_max: int = IN_FLIGHT_MAX,
) -> AsyncIterator[type[T]]:
    """Open a proxy of the class ``service``, whose commands and queries are awaited.

    The other arguments are those of :func:`connect`. For a sharded class, ``cluster`` is a list
    with each group's cluster file, and ``credentials`` a list of the groups' folders. Raises
    ServiceError and ConfigError.

    A call raises what the method raised, if that exception is built in or covered by the class's
    ``raises``, and else Failed. A call also raises ``TypeError`` for a bad argument before anything
    is sent, ResultLost, and the errors of a :class:`Client`.
    """
    defined = service_of(service)
    async with _opener(defined, cluster, credentials, deadline_s, in_flight_max)() as caller:
        yield cast("type[T]", _async_proxy(defined, caller))


def connect_service_blocking(
    service: type[T],
    cluster: ClusterSource | Sequence[ClusterSource] = None,
    credentials: Folders = None,
    *,
    deadline_s: float = DEADLINE_S,
    in_flight_max: int = IN_FLIGHT_MAX,
) -> AbstractContextManager[T]:
    """As :func:`connect_service`, for programs with threads.

    Any thread may call the proxy, also in a forked process. The proxy works without ``with`` too,
    and is then closed when the program ends.
    """
    from trex_paxos.client.threaded import Threaded

    defined = service_of(service)
    client = Threaded(_opener(defined, cluster, credentials, deadline_s, in_flight_max))
    proxy: Any = _blocking_proxy(defined, client, lambda: client.client)
    type(proxy).__enter__ = lambda self: self
    type(proxy).__exit__ = lambda *_: client.close()
    return cast("AbstractContextManager[T]", proxy)


def _opener(
    service: Service,
    cluster: ClusterSource | Sequence[ClusterSource],
    credentials: Folders,
    deadline_s: float,
    in_flight_max: int,
) -> Callable[[], AbstractAsyncContextManager[Driver | Router]]:
    """Read the cluster files now, and return the function that opens a caller of ``service``.

    Raises ConfigError if several groups are named for a class that is not sharded.
    """
    found = find_groups(cluster, credentials)
    if len(found) > 1 and not service.keys:
        raise ConfigError(
            f"{service.cls.__name__} has no keys, so it runs on one cluster. Name one cluster "
            'file, or give its methods keys, as in @command(key="name")'
        )

    @in_own_task
    async def opened() -> AsyncIterator[Driver | Router]:
        machine = service_machine(service.name)
        async with open_groups(found, machine, deadline_s, in_flight_max) as groups:
            yield Router(groups, service.keys) if service.keys else groups[0].driver

    return opened


# --- proxies --------------------------------------------------------------------------------


def _async_proxy(defined: Service, caller: Driver | Router) -> object:
    def remote(method: Method) -> Callable[..., Any]:
        send = caller.submit if method.is_command else caller.query

        async def call(*args: object, **kwargs: object) -> object:
            try:
                reply = await send(_encoded(method, args, kwargs))
            except OutcomeUnknown as error:
                _mark(error, method)
                raise
            return _value_of(reply, method, defined)

        return call

    async def resolve(error: OutcomeUnknown, method: Method, deadline_s: float | None) -> object:
        try:
            return _value_of(await caller.resolve(error, deadline_s), method, defined)
        except OutcomeUnknown as again:
            _mark(again, method)
            raise

    return _proxy(defined, remote, resolve)


def _blocking_proxy(
    defined: Service, client: Threaded[Any], caller: Callable[[], Driver | Router]
) -> object:
    def run(method: Method, send: str, *arguments: object) -> object:
        try:
            reply = client.run(functools.partial(getattr(caller(), send), *arguments))
        except OutcomeUnknown as error:
            _mark(error, method)
            raise
        return _value_of(reply, method, defined)

    def remote(method: Method) -> Callable[..., Any]:
        send = "submit" if method.is_command else "query"
        return lambda *args, **kwargs: run(method, send, _encoded(method, args, kwargs))

    def resolve(error: OutcomeUnknown, method: Method, deadline_s: float | None) -> object:
        return run(method, "resolve", error, deadline_s)

    return _proxy(defined, remote, resolve)


def _proxy(
    service: Service, remote: Callable[[Method], Callable[..., Any]], resolve: Callable[..., Any]
) -> object:
    """Create a proxy class with ``remote(method)`` for each method, and return an instance.

    :func:`resolve_call` will call ``resolve`` with the error, the method and the deadline.
    """

    def missing(_self: object, name: str) -> NoReturn:
        raise AttributeError(
            f"{service.cls.__name__} has no command or query {name!r}. A proxy has only the "
            "methods that are marked with @command or @query"
        )

    members: dict[str, object] = {
        "__slots__": ("__weakref__",),
        "__getattr__": missing,
        "__trex_proxy__": (service.methods, resolve),
    }
    for name, method in service.methods.items():
        call = remote(method)
        call.__name__, call.__qualname__, call.__doc__ = name, method.title, method.function.__doc__
        members[name] = staticmethod(call)
    return object.__new__(type(f"{service.cls.__name__}Proxy", (), members))


def resolve_call(proxy: object, error: OutcomeUnknown, *, deadline_s: float | None = None) -> Any:  # noqa: ANN401
    """Wait for the result of the call through ``proxy`` that raised ``error``, and return or raise
    as that call would have. Await this for an async proxy. Raises OutcomeUnknown again if the
    outcome is still unknown."""
    found = getattr(proxy, "__trex_proxy__", None)
    if found is None or vars(error).get("method") not in found[0]:
        raise TypeError("resolve_call takes a proxy, and the OutcomeUnknown of a call through it")
    methods, resolve = found
    return resolve(error, methods[vars(error)["method"]], deadline_s)


def _encoded(method: Method, args: tuple[object, ...], kwargs: dict[str, object]) -> bytes:
    """Encode a call.

    An encoding error is marked with ``ran = False``, because the method could raise an error of the
    same class.
    """
    try:
        return method.encode_call(args, kwargs)
    except Exception as error:
        vars(error)["ran"] = False
        raise


def _mark(error: OutcomeUnknown, method: Method) -> None:
    """Prepare ``error`` for :func:`resolve_call`."""
    vars(error)["method"] = method.name
    error.args = (str(error).replace("; resolve() waits", "; resolve_call(proxy, error) waits"),)


# --- results --------------------------------------------------------------------------------


def returned(reply: Outcome | Answer, title: str, service: Service | None = None) -> bytes:
    """The encoded value that the method ``title`` has returned.

    Raises the method's exception (always as Failed if ``service`` is None), ResultLost, or Rejected
    if the method was not run.
    """
    try:
        result = decode_call_result(reply.body)
    except CommandError as error:
        raise _lost(reply, title, "only a newer version of TRex can read its result") from error
    match result:
        case Returned():
            return result.value
        case Raised(name, message):
            raised = None if service is None else error_of(result, service)
            if raised is not None:
                raise raised
            slot = reply.slot if isinstance(reply, Outcome) else 0
            raise Failed("failed", name, slot, message, undone=False)
        case Lost(why):
            raise _lost(reply, title, why)
        case Declined(why):
            raise Rejected("refused", why)
        case Moved():
            raise Unavailable(f"{title} was not run: this group does not serve its bucket")


def _value_of(reply: Outcome | Answer | list[Answer], method: Method, service: Service) -> object:
    if isinstance(reply, list):  # one answer from each bucket
        return [_value_of(each, method, service) for each in reply]
    data = returned(reply, method.title, service)
    try:
        method.result.check_no_key_lost(data)
        return method.result.decode(data)
    except Exception as error:  # also whatever a __post_init__ raises
        why = f"its result is not {method.result.name}, as it is annotated here: {error}"
        raise _lost(reply, method.title, why) from error


def _lost(reply: Outcome | Answer, title: str, why: str) -> ResultLost:
    if isinstance(reply, Answer):
        return ResultLost(f"the query {title} ran, but {why}")
    return ResultLost(
        f"{title} was applied in slot {reply.slot}, but {why}. Do not repeat the call"
    )
