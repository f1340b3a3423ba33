"""The application under a server of somebody else."""

import anyio

from tests.helpers.credentials import folder
from tests.listeners.http.served import DEADLINE_S, backbone
from trex_paxos.listeners import open_listener
from trex_paxos.listeners.http import application

__all__ = ["backbone"]


async def test_a_stream_ends_with_its_client_although_the_server_never_fails_to_send(backbone):
    """Uvicorn 0.32.0 claims ASGI 2.4, but drops what is sent to a client that has left."""
    scope = {
        "type": "http",
        "asgi": {"version": "3.0", "spec_version": "2.4"},
        "method": "GET",
        "path": "/v1/changes",
        "query_string": b"since=0",
        "headers": [],
    }
    sent, has_answer = [], anyio.Event()

    async def send(message):
        sent.append(message)
        has_answer.set()

    async def receive():
        await has_answer.wait()
        return {"type": "http.disconnect"}

    credentials = folder(backbone.cluster, "listener")
    async with open_listener(backbone.cluster, credentials, name="mounted") as listener:
        with anyio.fail_after(DEADLINE_S):
            await application(listener)(scope, receive, send)
    assert sent[0]["status"] == 200
