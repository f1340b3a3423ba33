"""A replicated key-value service. Each process has one HTTP port and one SQLite file.

Messages between voters are authenticated and encrypted. Requests of clients are neither.
"""

import argparse
import asyncio
import json
import os
import signal
from pathlib import Path
from uuid import UUID

import httpx
import uvicorn
from nacl.exceptions import CryptoError
from nacl.secret import SecretBox
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from trex_paxos.engine import (
    MESSAGE_BYTES_MAX,
    EngineVoter,
    SqliteStorage,
    TrexError,
    format_storage,
    open_engine,
    salvage,
)

URLS = dict(enumerate(map(httpx.URL, os.environ["KV_URLS"].split()), start=1))
BODY_BYTES_MAX = MESSAGE_BYTES_MAX + SecretBox.NONCE_SIZE + SecretBox.MACBYTES


class KeyValues:
    """The state machine."""

    def __init__(self) -> None:
        self.values: dict[str, str] = {}

    def apply(self, slot: int, command: bytes) -> bytes:
        self.values.update(json.loads(command))
        return json.dumps({"slot": slot}).encode()

    def query(self, query: bytes) -> bytes:
        return json.dumps(self.values.get(query.decode())).encode()

    def snapshot(self) -> list[bytes]:
        return [json.dumps(self.values).encode()]

    def restore(self, data: bytes) -> None:
        self.values = json.loads(data)


class HttpNetwork:
    """Each message is one POST, encrypted with the key that all voters share."""

    def __init__(self, client: httpx.AsyncClient) -> None:
        self.client = client
        self.box = SecretBox(bytes.fromhex(os.environ["KV_KEY"]))
        self.inbox: asyncio.Queue[bytes] = asyncio.Queue(64)

    async def send(self, voter: int, data: bytes) -> None:
        reply = await self.client.post(URLS[voter].join("/paxos"), content=self.box.encrypt(data))
        reply.raise_for_status()

    async def receive(self) -> bytes:
        return await self.inbox.get()

    async def on_post(self, request: Request) -> Response:
        try:
            await self.inbox.put(self.box.decrypt(await body_of(request)))
        except CryptoError:
            return Response("The message was not encrypted with this voter's KV_KEY", 403)
        return Response()


async def body_of(request: Request) -> bytes:
    """Read a body of limited size, since anybody may have sent it."""
    body = bytearray()
    try:
        async for chunk in request.stream():
            body += chunk
            if len(body) > BODY_BYTES_MAX:
                raise HTTPException(413)
    except ClientDisconnect:
        raise HTTPException(400) from None
    return bytes(body)


def application(voter: EngineVoter, network: HttpNetwork) -> Starlette:
    async def put(request: Request) -> Response:
        try:
            change = {request.path_params["key"]: (await body_of(request)).decode()}
        except UnicodeDecodeError:
            return Response("The value must be text in UTF-8", 400)
        return Response(await voter.submit(json.dumps(change).encode()))

    async def get(request: Request) -> Response:
        return Response(await voter.query(request.path_params["key"].encode()))

    async def leader(_request: Request) -> Response:
        return JSONResponse(voter.leader, 200 if voter.leader else 503)

    async def backup(_request: Request) -> Response:
        return Response(await voter.save_state())

    async def add_voter(request: Request) -> Response:
        if request.path_params["id"] not in URLS:
            return Response("This voter is not in KV_URLS", 404)
        await voter.change_voters(add=[request.path_params["id"]])
        return Response()

    async def on_error(_request: Request, error: TrexError) -> Response:
        return JSONResponse({"error": str(error), "ran": error.ran}, 503)

    routes = [
        Route("/keys/{key}", put, methods=["PUT"]),
        Route("/keys/{key}", get),
        Route("/leader", leader),
        Route("/backup", backup),
        Route("/voters/{id:int}", add_voter, methods=["PUT"]),
        Route("/paxos", network.on_post, methods=["POST"]),
    ]
    return Starlette(routes=routes, exception_handlers={TrexError: on_error})


async def serve(storage: SqliteStorage, me: int) -> None:
    async with httpx.AsyncClient(trust_env=False) as client:
        network = HttpNetwork(client)
        async with open_engine(KeyValues(), storage, network, voter=me) as voter:
            app = application(voter, network)
            config = uvicorn.Config(app, URLS[me].host, URLS[me].port, log_level="warning")
            server = uvicorn.Server(config)
            # uvicorn raises SIGTERM again as it returns, which would kill us before the close.
            signal.signal(signal.SIGTERM, server.handle_exit)
            await server.serve()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["format", "serve", "salvage"])
    parser.add_argument("id", type=int, choices=URLS)
    parser.add_argument("--joining", action="store_true", help="format for a cluster that exists")
    parser.add_argument("--state", type=Path, help="the file that salvage writes, and format reads")
    parser.add_argument("--after-slot", type=int, default=0, help="with --state: start above it")
    options = parser.parse_args()
    if options.action == "salvage" and options.state is None:
        parser.error("salvage needs --state")

    with SqliteStorage(f"voter-{options.id}.db") as storage:
        if options.action == "format":
            format_storage(
                storage,
                UUID(os.environ["KV_CLUSTER"]),
                voter=options.id,
                voters=list(URLS),
                joining=options.joining,
                state=options.state and options.state.read_bytes(),
                after_slot=options.after_slot,
            )
        elif options.action == "salvage":
            os.umask(0o077)  # the file holds all of the data
            options.state.write_bytes(salvage(KeyValues(), storage))
        else:
            asyncio.run(serve(storage, options.id))


if __name__ == "__main__":
    main()
