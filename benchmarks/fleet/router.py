"""A router that sends steady requests by its listener, and notes what happens."""

from __future__ import annotations

import itertools
import json
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import Final, NamedTuple

from benchmarks.fleet.machines import ROUTER_HOST
from trex_paxos.listeners import BlockingListener

REQUESTS_PER_S: Final = 20
TIMEOUT_S: Final = 2.0
KEYS: Final = tuple(f"user-{number}" for number in range(1000))
"""The keys from which shares and moves are computed."""
ASKED_KEYS: Final = KEYS[:100]


class Choice(NamedTuple):
    """A machine that a key is routed to."""

    id: str
    address: str


class Answer(NamedTuple):
    """An answer of the guide's program, with the parts of ``faults.read_database``."""

    machine: str
    value: str
    worker: str
    loaded_at: str


class Request(NamedTuple):
    """One request. ``sent_s`` counts from the start of the record."""

    sent_s: float
    key: str
    to: str | None
    answer: Answer | None


@dataclass
class Record:
    """The requests of a day, and each routing and each set of ranges that the router has seen."""

    requests: list[Request] = field(default_factory=list)
    routings: list[list[str | None]] = field(default_factory=list)
    ranges: list[list[int]] = field(default_factory=list)

    def failures(self) -> dict[str, int]:
        """The numbers of failed requests and of all requests."""
        failed = sum(request.answer is None for request in self.requests)
        return {"failed": failed, "requests": len(self.requests)}

    def range_changes(self) -> int:
        """How often the ring's ranges have changed."""
        return sum(before != after for before, after in itertools.pairwise(self.ranges))

    def keys_moved(self) -> int:
        """How many keys were routed to more than one place."""
        return sum(len(set(places)) > 1 for places in zip(*self.routings, strict=True))


def largest_share(routing: list[str | None]) -> float:
    """The share of the keys that the busiest machine gets."""
    return max(Counter(filter(None, routing)).values(), default=0) / len(routing)


def ask(address: str, key: str, timeout_s: float = TIMEOUT_S) -> Answer | None:
    """Send one request on a new connection. None if the request fails."""
    connection = HTTPConnection(address, timeout=timeout_s, source_address=(ROUTER_HOST, 0))
    try:
        with closing(connection):
            connection.request("GET", f"/profile?user={key}")
            response = connection.getresponse()
            if response.status != HTTPStatus.OK:
                return None
            body = json.load(response)
    except OSError, HTTPException:
        return None
    return Answer(body["machine"], *body["profile"].split())


class Router:
    """Routes by ``pick``."""

    def __init__(self, listener: BlockingListener) -> None:
        self.listener = listener

    def choices(self, key: str, count: int = 1) -> list[Choice]:
        """The machines to try for ``key``, in order."""
        picks = [self.listener.pick(key)] if count == 1 else self.listener.picks(key, count=count)
        return [Choice(each.id, each.address) for each in picks if each]

    def routing(self) -> list[str | None]:
        """The machine for each of ``KEYS``."""
        return [next((choice.id for choice in self.choices(key)), None) for key in KEYS]

    def send(self, key: str, sent_s: float = 0.0, tries: int = 1) -> Request:
        """Send a request for ``key`` to at most ``tries`` machines."""
        request = Request(sent_s, key, to=None, answer=None)
        for choice in self.choices(key, tries):
            request = Request(sent_s, key, choice.id, ask(choice.address, key))
            if request.answer:
                break
        return request

    def fill_caches(self) -> list[Request]:
        """Ask for each key several times, because each worker has a cache of its own."""
        return [self.send(key) for key in ASKED_KEYS * 4]

    @contextmanager
    def sending(self, tries: int = 1) -> Iterator[Record]:
        """Send steady requests during the block. The record is complete after the block."""
        record = Record()
        done = threading.Event()
        with ThreadPoolExecutor(1) as thread:
            sender = thread.submit(self._send_until, done, record, tries)
            try:
                yield record
            finally:
                done.set()
            sender.result()

    def _send_until(self, done: threading.Event, record: Record, tries: int) -> None:
        began_s = time.monotonic()
        keys = itertools.cycle(ASKED_KEYS)
        sent: list[Future[Request]] = []
        seen_slot = None
        # There are enough threads that no request waits for a slow one.
        with ThreadPoolExecutor(int(2 * REQUESTS_PER_S * TIMEOUT_S * tries)) as threads:
            while not done.is_set():
                if self.listener.applied != seen_slot:
                    seen_slot = self.listener.applied
                    record.ranges.append([each.end for each in self.listener.ring.ranges()])
                    record.routings.append(self.routing())
                now_s = time.monotonic() - began_s
                sent.append(threads.submit(self.send, next(keys), now_s, tries))
                done.wait(len(sent) / REQUESTS_PER_S - now_s)
        record.requests = [request.result() for request in sent]
