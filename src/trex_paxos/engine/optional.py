"""Looks up the optional methods of a user's network or storage.

The user's class may happen to have an unrelated method with the same name. So if a method is async,
or does not accept the engine's arguments, the engine logs a warning and ignores it.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable
from typing import Any

from trex_paxos.engine.logs import LOG
from trex_paxos.runtime.output.logs import log_event


def optional_method(owner: object, name: str, *parameters: str) -> Callable[..., Any] | None:
    """The method ``name`` of ``owner``, or None. Logs one that the engine cannot call."""
    method: Callable[..., Any] | None = getattr(owner, name, None)
    if method is None or _fits(method, parameters):
        return method
    reason = (
        f"The engine can only call a plain `def {name}({', '.join(('self', *parameters))})`. If "
        "your method is meant for the engine, change it to match. Otherwise rename it"
    )
    fields: dict[str, object] = {"method": f"{type(owner).__name__}.{name}", "why": reason}
    log_event(LOG, logging.WARNING, "engine.method.ignored", fields)
    return None


def _fits(method: Callable[..., Any], parameters: tuple[str, ...]) -> bool:
    try:
        inspect.signature(method).bind(*parameters)
    except TypeError:  # also if it is not callable
        return False
    except ValueError:  # a built-in function need not have a signature
        pass
    return not (inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method))
