"""Calls of a service over HTTP. The listener has no class, so the leader turns the JSON into a
call, and any voter describes the methods. A command then goes the way of every write."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final, TypeVar
from urllib.parse import quote

import anyio
import msgspec
from anyio.to_thread import run_sync
from starlette.requests import Request
from starlette.responses import Response

from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.machine import SERVICE_PREFIX
from trex_paxos.core.metadata import calls
from trex_paxos.core.metadata.calls import Declined, Lost, Moved, Raised, Returned
from trex_paxos.core.request_errors import TrexError, Unauthorized, had_no_effect
from trex_paxos.core.wire.messages import COMMAND_BYTES_MAX, Answer
from trex_paxos.listeners.http.app import SERVICE_PATH
from trex_paxos.listeners.http.parameters import asked
from trex_paxos.listeners.http.queries import BODY_S
from trex_paxos.listeners.http.responses import encode
from trex_paxos.listeners.listener import replica_of
from trex_paxos.listeners.writes.once import OnceOnly, keyed_request
from trex_paxos.listeners.writes.orders import Order, Receipt
from trex_paxos.listeners.writes.parameters import CallFailure, MethodCall, OnceHeaders, headers_of
from trex_paxos.listeners.writes.rights import check_caller, check_role
from trex_paxos.listeners.writes.sender import WriteSender
from trex_paxos.runtime.http.auth import grant_in
from trex_paxos.runtime.http.body import body_of
from trex_paxos.runtime.http.errors import JSON, PLAIN, RefusedError
from trex_paxos.service.values.for_callers.results import json_of_result

DESCRIBE_S: Final = 3.0
"""How long the OpenAPI document waits for a voter to describe the methods, in seconds."""
LONG_BYTES: Final = 4 << 10
"""A thread writes the JSON of a longer result, so that other requests are not held up."""
ANSWERS_BYTES_MAX: Final = 16 << 20
"""Maximum size of the encoded answers of all buckets together."""
BUCKETS_AT_ONCE: Final = 16
_STATUS: Final = {"invalid": 400, "unknown_method": 404, "level": 409, "wrong_group": 421}
_FAILURE: Final = {JSON: {"schema": msgspec.json.schema(CallFailure)["$defs"]["CallFailure"]}}
_OUTCOMES: Final = {
    "421": {"description": "Not run: another `group` serves the key.", "content": _FAILURE},
    "424": {"description": "The method ran, and raised or lost its result.", "content": _FAILURE},
}
_T = TypeVar("_T")


class _CallOrder(Order):
    """A service's command that came over HTTP. The receipt has the encoded result."""

    def receipt(self, data: bytes, slot: int) -> Receipt:
        _result_in(data)  # raises if the method did not run, so that the key is not used up
        return Receipt(200, data, slot)


class ServiceCalls:
    """Answers HTTP calls of a service.

    Commands go through ``sender``. ``once`` keeps a repeated request from running twice, and is
    None if this listener may not write. While the sender has no driver (client of the voters),
    ``reader`` returns one with the listener's own credentials.
    """

    def __init__(
        self, sender: WriteSender, once: OnceOnly | None, reader: Callable[[], Awaitable[Driver]]
    ) -> None:
        self._sender = sender
        self._once = once
        self._reader = reader
        self._writing = anyio.CapacityLimiter(1)

    async def answer(self, request: Request) -> Response:
        """Call the command or query that ``request`` names."""
        check_caller(request.scope)
        about, key = asked(request, MethodCall), headers_of(request, OnceHeaders).once
        body = await body_of(request, COMMAND_BYTES_MAX, BODY_S)
        once, caller = self._once, grant_in(request.scope)
        until_s = anyio.current_time() + about.wait_s
        cluster_id = replica_of(self._sender.watch.listener).cluster_id.hex()
        keyed = keyed_request(request, cluster_id, key, SERVICE_PATH, about.method, body)
        call = b""
        if not (once and key and once.knows(keyed)):  # a repeated command needs no voter
            ask = calls.ServiceParseJson(about.method, body)
            parsed = await self._value(ask, calls.ParsedCall, until_s)
            if parsed.fault:
                why = f"{parsed.why}. Nothing was called"
                failure = CallFailure(parsed.fault, why, group=parsed.group)
                return Response(encode(failure), _STATUS.get(parsed.fault, 409), PLAIN, JSON)
            if not parsed.is_command:
                return await self._query(parsed, until_s)
            call = parsed.call
        if once is None:
            why = "This listener only reads. For commands, start it with --http-write"
            raise RefusedError(405, "method_not_allowed", why, {"allow": ""})
        check_role(caller)
        order, left_s = _CallOrder(call), _left_s(until_s)
        attempt = partial(self._sender.send, order, caller, left_s, has_key=bool(key))
        receipt = await (once.do(keyed, attempt, left_s) if key else attempt())
        return await self._response([receipt.body], receipt.slot)

    async def _query(self, parsed: calls.ParsedCall, until_s: float) -> Response:
        if not parsed.is_for_all:
            answer = await self._ask(parsed.call, until_s)
            return await self._response([answer.body], answer.slot)
        call, answers = calls.decode_request(parsed.call), list[Answer]()
        for first in range(0, calls.BUCKETS, BUCKETS_AT_ONCE):
            buckets = range(first, first + BUCKETS_AT_ONCE)
            each = (calls.encode_request(msgspec.structs.replace(call, bucket=b)) for b in buckets)
            answers += await asyncio.gather(*(self._ask(query, until_s) for query in each))
            if sum(len(it.body) for it in answers) > ANSWERS_BYTES_MAX:
                lost = Lost(f"the answers of the buckets have over {ANSWERS_BYTES_MAX} bytes")
                return await self._response([calls.encode_call_result(lost)], answers[-1].slot)
        return await self._response([it.body for it in answers], max(it.slot for it in answers))

    async def _response(self, results: Sequence[bytes], slot: int) -> Response:
        """The response for one encoded result, or for the results of all buckets.

        If a method has raised or its result was lost, the status is 424.
        """
        headers, values = {**PLAIN, "x-trex-slot": str(slot)}, []
        for result in map(_result_in, results):
            if isinstance(result, Returned):
                values.append(msgspec.Raw(result.value))
                continue
            if isinstance(result, Raised):
                failure = CallFailure("raised", result.message, exception=result.name)
            else:
                failure = CallFailure("result_lost", f"The method ran, but {result.why}")
            return Response(encode(failure), 424, headers, JSON)
        data = msgspec.msgpack.encode(values if len(values) > 1 else values[0])
        write = partial(json_of_result, data)
        text = await run_sync(write, limiter=self._writing) if len(data) > LONG_BYTES else write()
        return Response(text, 200, headers, JSON)

    async def _ask(self, query: bytes, until_s: float, *, linearizable: bool = True) -> Answer:
        watch = self._sender.watch
        await watch.ready(_left_s(until_s))
        if not replica_of(watch.listener).machine.startswith(SERVICE_PREFIX):
            why = "This cluster runs no service. Its voters would need --service MODULE:CLASS"
            raise RefusedError(409, "no_service", why)
        driver = self._sender.driver or await self._reader()
        try:
            return await driver.query(query, linearizable, _left_s(until_s))
        except Unauthorized as error:
            why = f"The listener's credentials do not allow this: {error}"
            raise RefusedError(403, "forbidden", why) from None
        except TrexError as error:
            status, reason = (503, "unavailable") if had_no_effect(error) else (409, "refused")
            raise RefusedError(status, reason, f"Nothing was done: {error}") from None

    async def _value(self, ask: calls.ServiceRequest, kind: type[_T], until_s: float) -> _T:
        """Ask the voters for the methods' schemas, or to build a call from JSON. No method runs.

        A request to build a call is linearizable, because only the leader's class may build a call.
        Returns the answer, decoded as ``kind``. Raises :class:`RefusedError` if the voters do not
        answer by ``until_s``, or are too old for the request.
        """
        query, is_call = calls.encode_request(ask), kind is calls.ParsedCall
        answer = await self._ask(query, until_s, linearizable=is_call)
        if not isinstance(result := calls.decode_call_result(answer.body), Returned):
            why = (
                "The voters do not take calls in JSON, so nothing was called. Upgrade them to "
                f"this listener's version of TRex. They answered: {getattr(result, 'why', '')}"
            )
            raise RefusedError(409, "too_old", why)
        return msgspec.msgpack.decode(result.value, type=kind)

    async def described(self, request: Request, document: dict[str, Any]) -> dict[str, Any]:
        """The OpenAPI ``document``, with a path for each method in place of the generic path.

        If the methods cannot be fetched, the generic path stays, and says why.
        """
        paths, parts = dict(document["paths"]), dict(document["components"])
        common = paths.pop(SERVICE_PATH)["post"]
        common = common | {"responses": common["responses"] | _OUTCOMES}
        try:
            check_caller(request.scope)
            until_s = anyio.current_time() + DESCRIBE_S
            report = await self._value(calls.ServiceSchema(), calls.SchemaReport, until_s)
        except RefusedError as error:
            if error.reason != "no_service":
                why = f"This document lacks the methods. {error}"
                paths[SERVICE_PATH] = {"post": common | {"description": why}}
            return document | {"paths": paths}
        for name, method in report.methods.items():
            if self._once or not method.is_command:
                path = SERVICE_PATH.format(method=quote(name))
                paths[path] = {"post": _operation(name, method, common)}
        parts["schemas"] = parts["schemas"] | report.components
        return document | {"paths": paths, "components": parts}


def _operation(name: str, method: calls.MethodSchema, common: dict[str, Any]) -> dict[str, Any]:
    summary, _, more = method.text.partition("\n\n")
    level = f"It needs level {method.level} of the service." if method.level > 1 else ""
    places = ("query", "header") if method.is_command else ("query",)
    returned = common["responses"]["200"] | {"content": {JSON: {"schema": method.result}}}
    return {
        "operationId": name,
        "tags": ["commands" if method.is_command else "queries"],
        "summary": summary,
        "description": f"{more}\n\n{level}".strip(),
        "parameters": [each for each in common["parameters"] if each["in"] in places],
        "requestBody": {
            "required": bool(method.arguments["required"]),
            "content": {JSON: {"schema": method.arguments}},
        },
        "responses": common["responses"] | {"200": returned},
    }


def _result_in(data: bytes) -> Returned | Raised | Lost:
    """The result of a method that has run. Raises :class:`RefusedError` if it did not run."""
    result = calls.decode_call_result(data)
    if isinstance(result, Moved):
        why = "The bucket of this key is moving to another group. Nothing was called. Try again"
        raise RefusedError(503, "unavailable", why)
    if isinstance(result, Declined):
        raise RefusedError(409, "refused", f"{result.why}. Nothing was called")
    return result


def _left_s(until_s: float) -> float:
    return max(0.001, until_s - anyio.current_time())
