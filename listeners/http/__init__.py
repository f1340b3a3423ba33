"""The HTTP service of a listener. :func:`application` is for programs that mount the service.

Start reading at ``app.py``, which lists the routes. ``service.py`` is the process that serves them
beside ``trex-listener``.
"""

from typing import TYPE_CHECKING

from trex_paxos.lazy import lazily

if TYPE_CHECKING:
    from trex_paxos.listeners.http.app import application
else:  # a listener that only starts the service need not import the web packages
    __getattr__ = lazily(__name__, ["application"], ["listeners.http.app"])

__all__ = ["application"]
