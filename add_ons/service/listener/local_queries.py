"""``replica.local``: an object that has only the queries of a service's class.

Each query is a method with the signature of the user's method, and calls the query's current
*target*. A target is replaced whenever the answer to "who runs this query?" changes, so a call
checks nothing. So a call is nearly as fast as the plain method, and a method to which the user has
kept a reference stays valid.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any, Final, NoReturn, TypeAlias

from trex_paxos.core.metadata.calls import BUCKETS
from trex_paxos.service.definition.keys import bucket_of
from trex_paxos.service.definition.methods import Method
from trex_paxos.service.definition.service import Service
from trex_paxos.service.machine import ServiceMachine

Target: TypeAlias = Callable[..., Any]
_TARGET: Final = "_trex_target"
_PASSED: Final[dict[object, str]] = {
    inspect.Parameter.KEYWORD_ONLY: "{0}={0}",
    inspect.Parameter.VAR_POSITIONAL: "*{0}",
    inspect.Parameter.VAR_KEYWORD: "**{0}",
}


class LocalQueries:
    """Holds ``local``, a read replica's object with one method for each query of ``service``.

    Call :meth:`aim` before ``local`` is used, to say what the methods run.
    """

    def __init__(self, service: Service) -> None:
        queries = [method for method in service.methods.values() if not method.is_command]
        self._globals: Final[dict[Method, dict[str, Any]]] = {query: {} for query in queries}
        members: dict[str, object] = {"__slots__": ()}
        for name in service.attributes:
            members[name] = _absent(
                f"{service.cls.__name__}.{name} is state, and a read replica offers only queries. "
                "Add a @query that returns it"
            )
        for name, method in service.methods.items():
            members[name] = (
                _absent(
                    f"{method.title} is a command, and a read replica offers only queries. Call "
                    "it through connect_service"
                )
                if method.is_command
                else _forwarder(method.function, self._globals[method])
            )
        self.local: Final[Any] = type(f"Local{service.cls.__name__}", (), members)()

    def keep(self, owner: object) -> None:
        """Keep ``owner`` alive as long as :attr:`local` or any of its methods is alive."""
        for names in self._globals.values():
            names["owner"] = owner

    def aim(self, target_of: Callable[[Method], Target]) -> None:
        """Make each method of :attr:`local` call the function that ``target_of`` returns for it."""
        for query, names in self._globals.items():
            names[_TARGET] = target_of(query)


def answering(machine: ServiceMachine, query: Method, instance: object) -> Target:
    """A function that runs ``query`` on ``instance``.

    A mutable result is copied, by the same encoding as for a client. If the result does not fit its
    annotation and so cannot be copied, the function raises ``TypeError``.
    """
    bound, codec = machine.bound(query, instance), query.result
    if codec.is_immutable:
        return bound

    def copied(*args: object, **kwargs: object) -> object:
        value = bound(*args, **kwargs)
        try:
            return codec.decode(codec.encode(value))
        except (ValueError, TypeError, OverflowError) as error:
            raise TypeError(
                f"the result of {query.title} cannot be copied, because it is not a {codec.name}: "
                f"{error}"
            ) from error

    return copied


def routing(machine: ServiceMachine, query: Method, instance_of: Callable[[int], object]) -> Target:
    """A function that runs ``query`` on the instance of the bucket to which the call's shard key
    belongs.

    For a query without a key, the function returns a list with the answer of each bucket.
    """
    key = query.key
    if key is None:
        return lambda *args, **kwargs: [
            answering(machine, query, instance_of(bucket))(*args, **kwargs)
            for bucket in range(BUCKETS)
        ]
    at = list(query.parameters).index(key)

    def routed(*args: Any, **kwargs: Any) -> object:  # noqa: ANN401
        bucket = bucket_of(kwargs[key] if key in kwargs else args[at])
        return answering(machine, query, instance_of(bucket))(*args, **kwargs)

    return routed


def refusing(error: Callable[[], Exception]) -> Target:
    """A function that takes any arguments, and raises ``error()``."""

    def refuse(*_args: object, **_kwargs: object) -> NoReturn:
        raise error()

    return refuse


def _absent(why: str) -> property:
    def refuse(_: object) -> NoReturn:
        raise AttributeError(why)

    return property(refuse)


def _forwarder(function: Target, names: dict[str, Any]) -> Target:
    """A method with the parameters of ``function`` that passes them to ``names[_TARGET]``.

    The method is compiled from source, because ``*args`` and ``**kwargs`` would cost more than a
    simple query does.
    """
    parameters = list(inspect.signature(function).parameters.values())
    bare = [each.replace(default=each.empty, annotation=each.empty) for each in parameters]
    passed = ", ".join(_PASSED.get(each.kind, "{0}").format(each.name) for each in parameters[1:])
    source = f"def query{inspect.Signature(bare)}: return {_TARGET}({passed})"
    exec(compile(source, "<read replica>", "exec"), names)  # noqa: S102 - only names of parameters
    forwarder: Any = names.pop("query")
    optional = [each for each in parameters if each.default is not each.empty]
    forwarder.__defaults__ = tuple(e.default for e in optional if e.kind != e.KEYWORD_ONLY) or None
    forwarder.__kwdefaults__ = {e.name: e.default for e in optional if e.kind == e.KEYWORD_ONLY}
    for name in ("__name__", "__qualname__", "__doc__", "__annotations__"):
        setattr(forwarder, name, getattr(function, name))
    return forwarder  # type: ignore[no-any-return]
