"""A web application on several machines. Each machine caches the profiles of its own users."""

import logging
import math
import os
import signal
import threading
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from urllib.parse import quote

import anyio
import httpx
import uvicorn
from fastapi import FastAPI, Request

from trex_paxos import connect_blocking, open_listener
from trex_paxos.listeners import DeadlineError, Listener, Owner

NAME = os.environ["APP_NAME"]
ADDRESS = os.environ["APP_ADDRESS"]  # HOST:PORT, at which the other machines reach this one

logging.basicConfig(format="%(process)d %(message)s")
log = logging.getLogger("app")
cache: dict[str, str] = {}


async def load_profile(user: str) -> str:
    """Your slow work, such as a query to a database."""
    return f"the profile of {user}"


def owner_of(listener: Listener, user: str) -> Owner | None:
    """The machine that owns ``user``; None while no owner is known."""
    return next(iter(listener.last_known().owners(user)), None)


async def drop_what_moves(listener: Listener) -> None:
    """After each change of the ring, forget the users that another machine owns now."""
    seen = None
    async for _ in listener.changes():  # also Reset and Lagged: the ring is right after each
        ring = listener.ring
        if ring is not seen:
            seen = ring
            moved = [user for user in cache if ring.owner(user) != NAME]
            for user in moved:
                del cache[user]
            log.warning("members: %s; dropped: %d", sorted(listener.state.members), len(moved))


@asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[dict[str, object]]:
    """Each worker has its own listener."""
    try:
        async with (
            open_listener(name=f"{NAME}-{os.getpid()}") as listener,
            httpx.AsyncClient(timeout=2) as peers,
            anyio.create_task_group() as tasks,
        ):
            with suppress(DeadlineError):  # without voters, go on with the last known ring
                await listener.wait_ready(5)
            tasks.start_soon(drop_what_moves, listener)
            yield {"listener": listener, "peers": peers}
            tasks.cancel_scope.cancel()
    except Exception:
        signal.raise_signal(signal.SIGTERM)  # end this worker, rather than route by an old ring
        raise


app = FastAPI(lifespan=lifespan)


@app.get("/profile")
async def profile(request: Request, user: str, forwarded: bool = False) -> dict[str, str]:
    """Forward the request to the owner of ``user``, or answer it here."""
    listener: Listener = request.state.listener
    owner = owner_of(listener, user)
    # Forward only once: during a change, two machines may each take the other for the owner.
    if owner and owner.id != NAME and not forwarded:
        url = f"http://{owner.address}/profile?forwarded=true&user={quote(user)}"
        with suppress(httpx.HTTPError):  # the owner may have died a moment ago
            return dict((await request.state.peers.get(url)).raise_for_status().json())
    found = cache.get(user) or await load_profile(user)
    owner = owner_of(listener, user)  # ask again: the ring may have changed meanwhile
    if owner and owner.id == NAME:
        cache[user] = found
    return {"profile": found, "machine": NAME}


if __name__ == "__main__":
    # The machine is the member, not each worker. So the parent of the workers registers it.
    host, _, port = ADDRESS.rpartition(":")
    with connect_blocking(deadline_s=60) as client, ExitStack() as membership:
        member = client.registered(NAME, address=ADDRESS, deadline_s=math.inf)
        joining = threading.Thread(target=membership.enter_context, args=[member], daemon=True)
        joining.start()
        joining.join(5)  # without voters, serve now and join later
        uvicorn.run("app:app", host=host, port=int(port), workers=2)
