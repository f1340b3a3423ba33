"""The same for Flask or Django. This is gunicorn's configuration, and the views import it."""

import os
import signal
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress

from trex_paxos import connect_blocking
from trex_paxos.listeners import BlockingListener, DeadlineError, ListenerStoppedError, Pick

NAME = os.environ["APP_NAME"]
ADDRESS = os.environ["APP_ADDRESS"]

bind = ADDRESS
workers = 2
threads = 8  # workers without threads could all be waiting for each other's forwarded requests

cache: dict[str, tuple[int, str]] = {}  # for each key: a stamp, and the value
listener: BlockingListener
membership = ExitStack()


def pick(key: str) -> Pick | None:
    """For the views: the machine that serves ``key``; None while none is known."""
    return listener.last_known().pick(key)


def cached(key: str, load: Callable[[str], str]) -> str:
    """For the views: ``load(key)``. A value is valid only while its stamp stays the same."""
    stamp, entry = listener.last_known().cache_stamp(key, NAME), cache.get(key)
    if entry and entry[0] == stamp:
        return entry[1]
    found = load(key)
    if stamp is not None:
        cache[key] = stamp, found
    return found


def drop_what_moves() -> None:
    """Free the values that are no longer valid."""
    try:
        with suppress(ListenerStoppedError):  # the worker ends
            for _change in listener.ring_changes():
                view = listener.last_known()
                for key, (stamp, _value) in cache.copy().items():
                    if view.cache_stamp(key, NAME) != stamp:
                        del cache[key]
    except Exception:
        os.kill(os.getpid(), signal.SIGTERM)  # end this worker, rather than route by an old ring
        raise


def when_ready(_server: object) -> None:
    """In the parent: hold one member for all workers."""
    check = f"http://{ADDRESS}/health"
    client = membership.enter_context(connect_blocking())
    member = membership.enter_context(
        client.registered(
            NAME, address=ADDRESS, check=check, check_timeout_s=5, grace_s=120, wait=False
        )
    )
    gunicorns_handler = signal.getsignal(signal.SIGTERM)

    def stop(*_: object) -> None:
        """Serve on until the other machines know. gunicorn has no hook before its workers stop."""
        try:
            member.unlist()
        finally:
            signal.signal(signal.SIGTERM, gunicorns_handler)
            signal.raise_signal(signal.SIGTERM)

    signal.signal(signal.SIGTERM, stop)


def post_fork(_server: object, _worker: object) -> None:
    """In each worker: open its listener, which is closed when the worker ends."""
    global listener  # noqa: PLW0603 - one for each process
    listener = BlockingListener(name=f"{NAME}-{os.getpid()}")
    with suppress(DeadlineError):  # an error here would make gunicorn stop all workers
        listener.wait_ready(5)
    threading.Thread(target=drop_what_moves, daemon=True).start()


def on_exit(_server: object) -> None:
    """In the parent: free the member for the next process."""
    membership.close()
