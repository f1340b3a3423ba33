"""The users of the guide's store: their requests, and the record that judges the answers.

Each write has a value of its own, and some keys have several writers. After a write is
acknowledged, no read may return a value that a node had stored before that write began. A write
that has failed, and that no node was seen to have, may still arrive at any time.
"""

from __future__ import annotations

import itertools
import json
import math
import random
import threading
from collections import Counter
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException

SOON_S = 120.0
PACE_S = 0.05
"""Pause after each write and read of a thread, so that the load leaves time to other tests."""
OFTEN = 8
"""How many keys are written again and again. They are few, so that their writers meet."""
NOT_ANSWERED = (OSError, HTTPException, json.JSONDecodeError)


def send(port, method, key, body=None):
    """Send a request, without waiting for its answer."""
    connection = HTTPConnection("127.0.0.1", port, timeout=SOON_S)
    try:
        connection.request(method, f"/{key}", body)
    except OSError:
        connection.close()
        raise
    return connection


def answer(connection):
    """The result of a request. Raises one of NOT_ANSWERED."""
    with closing(connection), connection.getresponse() as response:
        result = json.load(response)
    if response.status != 200:
        raise ConnectionError(f"{response.status}: {result}")
    return result


class StoreLedger:
    """The writes and their order, and the reads that contradict it. ``is_stored(key, value)`` looks
    for a failed write in the nodes' files. A value is also the time at which its write began."""

    def __init__(self, is_stored):
        self.acknowledged = {}
        """By key, the greatest value that was acknowledged."""
        self.failed_writes = []
        self.failed_reads = []
        self.wrong_reads = []
        self.counts = Counter()
        self._is_stored = is_stored
        self._stored = {}
        """By key and value, a time at which some node surely had it."""
        self._clock = itertools.count(1)
        self._changed = threading.Condition()

    def write(self, port, key):
        """Write a new value of ``key``. Returns whether that was acknowledged."""
        value = next(self._clock)
        self._stored[key, value] = math.inf
        try:
            answer(send(port, "PUT", key, f"{value:09}".encode()))
        except NOT_ANSWERED as error:
            self.failed_writes.append(f"{key} at port {port}: {error!r}")
            if self._is_stored(key, value):
                self._stored[key, value] = next(self._clock)
            return False
        with self._changed:
            self._stored[key, value] = next(self._clock)
            self.acknowledged[key] = max(value, self.acknowledged.get(key, 0))
        self._count("writes")
        return True

    def allows(self, key, value, acknowledged):
        """Whether ``key`` may have ``value`` after the write ``acknowledged`` (0: none)."""
        if not value:
            return not acknowledged
        return self._stored.get((key, value), 0) > acknowledged

    def begin_read(self, port, key):
        """Send a read. Returns a function that judges its answer, and says whether one came."""
        last = self.acknowledged.get(key, 0)
        connection = send(port, "GET", key)

        def end():
            try:
                value = int(answer(connection) or 0)
            except NOT_ANSWERED as error:
                self.failed_reads.append(f"{key} at port {port}: {error!r}")
                return False
            if not self.allows(key, value, last):
                self.wrong_reads.append(f"{key} at port {port} was {value}, after write {last}")
            self._count("reads")
            return True

        return end

    def read(self, port, key):
        """Read ``key``. Returns whether an answer came."""
        try:
            return self.begin_read(port, key)()
        except NOT_ANSWERED as error:
            self.failed_reads.append(f"{key} at port {port}: {error!r}")
            return False

    def _count(self, what):
        with self._changed:
            self.counts[what] += 1
            self._changed.notify_all()

    def wait_for_more(self, count):
        """Wait for ``count`` more acknowledged writes, and as many answered reads."""
        with self._changed:
            wanted = self.counts + Counter(writes=count, reads=count)
            has_more = self._changed.wait_for(lambda: self.counts >= wanted, SOON_S)
        assert has_more, f"the store does not answer: {self.failed_writes[-3:]}"


class Balancer:
    """The ports that get requests. As a real one, it does not know at once that a node has died."""

    def __init__(self):
        self._ports = set()
        self._requests = Counter()
        self._is_paused = False
        self._changed = threading.Condition()

    def add(self, port):
        with self._changed:
            self._ports.add(port)

    def remove(self, port):
        with self._changed:
            self._ports.discard(port)

    def drain(self, port):
        """Remove ``port``, and wait for the answers that it still owes."""
        with self._changed:
            self._ports.discard(port)
            assert self._changed.wait_for(lambda: not self._requests[port], SOON_S)

    @contextmanager
    def paused(self):
        """A block in which no request is under way."""
        try:
            with self._changed:
                self._is_paused = True
                assert self._changed.wait_for(lambda: not self._requests.total(), SOON_S)
            yield
        finally:
            with self._changed:
                self._is_paused = False
                self._changed.notify_all()

    @contextmanager
    def port(self, rng):
        with self._changed:
            self._changed.wait_for(lambda: not self._is_paused)
            port = rng.choice(sorted(self._ports))
            self._requests[port] += 1
        try:
            yield port
        finally:
            with self._changed:
                self._requests[port] -= 1
                self._changed.notify_all()


def use(ledger, balancer, name, stop):
    """Write and read until ``stop`` is set. Every other key is never written again, since a later
    write would hide its loss. All users share the rest."""
    rng, written = random.Random(name), []
    for turn in itertools.count():
        key = f"{name}-once-{turn}" if turn % 2 else f"often-{rng.randrange(OFTEN)}"
        with balancer.port(rng) as port:
            ledger.write(port, key)
        written.append(key)
        for key_to_read in (key, rng.choice(written)):
            with balancer.port(rng) as port:
                ledger.read(port, key_to_read)
        if stop.wait(PACE_S):
            return
