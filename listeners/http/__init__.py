"""The HTTP service of a listener. :func:`application` is for programs that mount it themselves."""

from typing import TYPE_CHECKING

from trex_paxos.lazy import lazily

if TYPE_CHECKING:
    from trex_paxos.listeners.http.app import application
else:  # a listener that only starts the service does without its packages
    __getattr__ = lazily(__name__, ["application"], ["listeners.http.app"])

__all__ = ["application"]
