"""Creates standard TLS contexts, even if the ``truststore`` library has patched Python's ``ssl``.

TRex's contexts must trust only the certificate authorities (CAs) that TRex loads into them. But
``truststore.inject_into_ssl()``, which ``pip-system-certs`` calls, replaces ``ssl.SSLContext`` with
a subclass that reloads all the system's CAs for each connection. That also blocks the event loop
for far longer than the handshake does.
"""

from __future__ import annotations

import ssl
from functools import cache
from typing import Any, Final

_SETTINGS: Final = ("minimum_version", "maximum_version", "options", "verify_flags", "verify_mode")


def new_context(protocol: int) -> ssl.SSLContext:
    """What ``ssl.SSLContext(protocol)`` gives in a process without truststore."""
    if "truststore" not in ssl.SSLContext.__module__:
        return ssl.SSLContext(protocol)
    return _standard_class()(protocol)


@cache
def _standard_class() -> type[ssl.SSLContext]:
    standard: Any = next(each for each in ssl.SSLContext.__mro__ if each.__module__ == "ssl")
    # The standard class's setters find their base by the name `ssl.SSLContext`. With that name
    # replaced, they would call themselves for ever. So take the base's setters.
    members = {name: getattr(standard.__base__, name) for name in _SETTINGS}
    # For `isinstance(context, ssl.SSLContext)`, which asyncio and uvloop check.
    members["__class__"] = property(lambda _: ssl.SSLContext)
    return type("SSLContext", (standard,), members)
