"""A listener's HTTP API. To serve it from your own ASGI program, use :func:`application`.

Start reading at ``app.py``, which lists the routes. ``service.py`` is the child process that serves
them for ``trex-listener``.
"""

lazy from trex_paxos.listeners.http.app import application

__all__ = ["application"]
