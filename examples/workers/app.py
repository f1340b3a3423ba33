"""A web application whose workers share their settings. No worker is a voter."""

import logging
import os
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse
from settings import Level, Settings

from trex_paxos import connect_service_blocking, open_replica_blocking
from trex_paxos.listeners import DeadlineError, ListenerStoppedError, NotReadyError
from trex_paxos.voters import TrexError

logging.basicConfig(format="%(process)d %(message)s")
log = logging.getLogger("app")

settings = connect_service_blocking(Settings)  # writes
replica = open_replica_blocking(Settings)  # reads from this worker's memory
replica.wait_ready(60)


def follow() -> None:
    """Apply the settings now, and after each change."""
    with suppress(ListenerStoppedError):  # the worker ends
        while True:
            with suppress(DeadlineError, NotReadyError):
                seen = replica.applied  # before the read, so that no change is missed
                level = replica.local.log_level()
                if level != logging.getLevelName(log.level):
                    log.setLevel(level)
                    log.critical("logs at level %s", level)
                replica.wait_changed(seen, 60)


@asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[None]:
    """This runs in each worker. A thread that is started at import would not survive a fork."""
    threading.Thread(target=follow, daemon=True).start()
    yield


app = FastAPI(lifespan=lifespan)


@app.exception_handler(TrexError)
@app.exception_handler(DeadlineError)
@app.exception_handler(NotReadyError)
@app.exception_handler(ListenerStoppedError)
def unavailable(_request: Request, error: Exception) -> JSONResponse:
    """The cluster does not answer, or this worker does not follow it."""
    log.error("%s", error)
    return JSONResponse({"detail": "Not available now. Send the same request again"}, 503)


@app.get("/health")
def health() -> JSONResponse:
    """Healthy: a majority of the voters answers, and this worker has all that they have."""
    replica.barrier(2)
    return JSONResponse({"worker": os.getpid()}, 200 if replica.status.ready else 503)


@app.get("/log-level")
def log_level() -> Level:
    """A read without the network. It may be a moment behind."""
    return replica.local.log_level()


@app.put("/log-level/{level}")
def set_log_level(level: Level) -> None:
    """Change it for all workers, on all machines."""
    settings.set_log_level(level)
