"""The same for Flask or Django. This is gunicorn's configuration, and the views import it."""

import math
import os
import signal
import threading
from contextlib import ExitStack, suppress

from trex_paxos import connect_blocking
from trex_paxos.listeners import BlockingListener, DeadlineError, ListenerStoppedError, Owner

NAME = os.environ["APP_NAME"]
ADDRESS = os.environ["APP_ADDRESS"]

bind = ADDRESS
workers = 2
threads = 8  # workers without threads could all be waiting for each other's forwarded requests

cache: dict[str, str] = {}
listener: BlockingListener
membership = ExitStack()


def owner_of(key: str) -> Owner | None:
    """For the views: the first owner of ``key``; None while no owner is known."""
    return next(iter(listener.last_known().owners(key)), None)


def drop_what_moves() -> None:
    """After each change, forget the keys that another machine owns now."""
    try:
        with suppress(ListenerStoppedError):  # the worker ends
            for _ in listener.changes():
                ring = listener.ring
                for key in list(cache):
                    if ring.owner(key) != NAME:
                        cache.pop(key, None)
    except Exception:
        os.kill(os.getpid(), signal.SIGTERM)  # end this worker, rather than route by an old ring
        raise


def on_starting(_server: object) -> None:
    """In the parent, before it opens its port: register the machine."""
    client = membership.enter_context(connect_blocking(deadline_s=60))
    member = client.registered(NAME, address=ADDRESS, deadline_s=math.inf)
    joining = threading.Thread(target=membership.enter_context, args=[member], daemon=True)
    joining.start()
    joining.join(5)  # without voters, serve now and join later


def post_fork(_server: object, _worker: object) -> None:
    """In each worker: open its listener, which is closed when the worker ends."""
    global listener  # noqa: PLW0603 - one for each process
    listener = BlockingListener(name=f"{NAME}-{os.getpid()}")
    with suppress(DeadlineError):  # an error here would make gunicorn stop all workers
        listener.wait_ready(5)
    threading.Thread(target=drop_what_moves, daemon=True).start()


def on_exit(_server: object) -> None:
    """In the parent: leave the ring."""
    membership.close()
