"""A web application on several machines. Each machine caches the profiles of its own users."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from urllib.parse import quote

import httpx
from fastapi import FastAPI, Request

from trex_paxos import connect_blocking, open_listener
from trex_paxos.listeners import DeadlineError, Listener

NAME = os.environ["APP_NAME"]
ADDRESS = os.environ["APP_ADDRESS"]  # HOST:PORT, at which the other machines reach this one
cache: dict[str, tuple[int, str]] = {}  # for each user: a stamp, and the profile


async def load_profile(user: str) -> str:
    """Your slow work, such as a query to a database."""
    return f"the profile of {user}"


async def cached_profile(listener: Listener, user: str) -> str:
    """A profile is valid only while its stamp stays the same."""
    stamp = listener.last_known().cache_stamp(user, NAME)
    if stamp is None:  # another machine serves this user
        return await load_profile(user)
    if user not in cache or cache[user][0] != stamp:
        cache[user] = stamp, await load_profile(user)
    return cache[user][1]


@asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[dict[str, object]]:
    """Each worker has its own listener."""
    try:
        async with (
            open_listener(name=f"{NAME}-{os.getpid()}") as listener,
            httpx.AsyncClient(timeout=2) as peers,
        ):
            with suppress(DeadlineError):  # without voters, go on with the last known ring
                await listener.wait_ready(5)
            await listener.prepare_ring()  # so that the first request does not block the others
            yield {"listener": listener, "peers": peers}
    except Exception:
        signal.raise_signal(signal.SIGTERM)  # end this worker, rather than route by an old ring
        raise


app = FastAPI(lifespan=lifespan)


@app.get("/health")
async def health() -> None:
    """Answer the check."""


@app.get("/profile")
async def profile(request: Request, user: str, forwarded: bool = False) -> dict[str, str]:
    """Forward the request to the machine that serves ``user``, or answer here."""
    listener: Listener = request.state.listener
    picked = listener.last_known().pick(user)
    # Forward only once: during a change, two machines may pick each other.
    if picked and picked.id != NAME and not forwarded:
        url = f"http://{picked.address}/profile?forwarded=true&user={quote(user)}"
        with suppress(httpx.HTTPError):  # that machine may have just died
            return dict((await request.state.peers.get(url)).raise_for_status().json())
    return {"profile": await cached_profile(listener, user), "machine": NAME}


if __name__ == "__main__":  # the parent holds one member for all workers
    host, _, port = ADDRESS.rpartition(":")
    uvicorn = [sys.executable, "-m", "uvicorn", "app:app", f"--app-dir={sys.path[0]}"]
    uvicorn += ["--host", host, "--port", port, "--workers", "2", "--no-access-log"]
    check = f"http://{ADDRESS}/health"
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stop as for Ctrl-C
    with (
        connect_blocking() as client,
        client.registered(
            NAME, address=ADDRESS, check=check, check_timeout_s=5, grace_s=120, wait=False
        ) as member,
        subprocess.Popen(uvicorn) as server,
    ):
        with suppress(KeyboardInterrupt):
            while server.poll() is None:
                time.sleep(1)  # an endless wait can miss a signal that reaches another thread
        try:
            member.unlist()  # serve on until the other machines know
        finally:
            server.terminate()
    sys.exit(server.returncode)
