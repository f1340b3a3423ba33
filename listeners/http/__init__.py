"""A listener's HTTP API. To serve it from your own ASGI program, use :func:`application`.

Start reading at ``app.py``, which lists the routes. ``service.py`` is the child process that serves
them for ``trex-listener``.
"""

from typing import TYPE_CHECKING

from trex_paxos.lazy import lazily

if TYPE_CHECKING:
    from trex_paxos.listeners.http.app import application
else:  # a listener that only starts the service need not import the web packages
    __getattr__ = lazily(__name__, ["application"], ["listeners.http.app"])

__all__ = ["application"]
