"""The example of Redis streams as real processes: Redis, a producer, workers, and their notes."""

from __future__ import annotations

import itertools
import json
import math
import shutil
import signal
import sys
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass

from redis import Redis

from tests.add_ons.partitions import stream_worker
from tests.e2e.harness import Child
from tests.helpers.waiting import SOON_S, until
from trex_paxos.admin.ports import PortBlock

PARTITIONS = [str(number) for number in range(64)]
TTL_MS = 3000
ENTRY_EVERY_S = 0.01


@contextmanager
def redis_server(folder):
    """Run a server that stores nothing, and yield its URL."""
    with closing(PortBlock()) as block:
        port = block.ports[0]
        command = [shutil.which("redis-server"), "--bind", "127.0.0.1", "--port", port]
        server = Child("redis", [*command, "--dir", folder, "--save", ""], folder / "redis.log", {})
        try:
            server.wait_for_line("Ready to accept connections", SOON_S)
            yield f"redis://127.0.0.1:{port}"
        finally:
            server.kill()


@dataclass
class Span:
    """The time of one call of the function, by the clock that all processes share."""

    worker: str
    token: int
    began_s: float
    ended_s: float = math.inf


class Notes:
    """What the workers have printed, by partition."""

    def __init__(self):
        self.spans = {name: [] for name in PARTITIONS}
        self.writes = defaultdict(list)
        self.late_writes = []

    def take(self, worker, line):
        if not line.startswith(b"note "):
            return
        note = json.loads(line.removeprefix(b"note "))
        spans = self.spans[note["partition"]]
        match note["kind"]:
            case "begin":
                spans.append(Span(worker, note["token"], note["time_s"]))
            case "end":
                span = [each for each in spans if each.token == note["token"]][-1]
                span.ended_s = min(span.ended_s, note["time_s"])
            case "pause":
                # A paused process cannot be told to stop, so only the fence holds from here on.
                self.end_all(worker, note["time_s"])
            case "late write":
                self.late_writes.append(note)
        if note.get("held"):
            self.writes[note["partition"]].append(note)

    def end_all(self, worker, time_s):
        for span in itertools.chain(*self.spans.values()):
            if span.worker == worker:
                span.ended_s = min(span.ended_s, time_s)

    def at_work(self):
        """The names of the workers whose function runs now, by partition."""
        return {
            name: [span.worker for span in spans if span.ended_s == math.inf]
            for name, spans in self.spans.items()
        }


class Streams:
    """The workers of one group, and the streams that they count."""

    def __init__(self, cluster, client, redis_url, group):
        self.cluster = cluster
        self.client = client
        self.redis = Redis.from_url(redis_url, decode_responses=True)
        self.notes = Notes()
        self.workers = {}
        self._environment = cluster.environment | {"REDIS_URL": redis_url}
        self._group = group

    def close(self):
        for worker in self.workers.values():
            worker.kill()
        self.redis.close()

    def start(self, name, *, grace_s=0, python=(sys.executable,)):
        self.run(name, [*python, stream_worker.__file__, self._group, name, TTL_MS, grace_s])

    def run(self, name, command):
        log = self.cluster.directory / "logs" / f"{self._group}-{name}.log"
        self.workers[name] = Child(
            name, command, log, self._environment, on_line=lambda line: self.notes.take(name, line)
        )

    def stop(self, *names):
        for name in names:
            self.workers[name].send(signal.SIGTERM)
        for name in names:
            assert self.workers[name].wait(SOON_S) == 0, self.workers[name].output[-3000:]
        # The last notes may still be in the pipe.
        until(lambda: set(names).isdisjoint(itertools.chain(*self.notes.at_work().values())))

    def kill(self, name):
        self.workers[name].kill()
        self.notes.end_all(name, time.monotonic())

    @contextmanager
    def producing(self):
        """Add entries to one stream after another."""
        has_ended = threading.Event()

        def produce():
            for name in itertools.cycle(PARTITIONS):
                self.redis.xadd(f"events:{name}", {"stream": name})
                if has_ended.wait(ENTRY_EVERY_S):
                    return

        with ThreadPoolExecutor(1) as pool:
            producer = pool.submit(produce)
            try:
                yield
            finally:
                has_ended.set()
            producer.result()

    def checkpoints(self):
        """The count and the last id, by partition."""
        entries = self.client.list("counts/")
        found = {each.key.removeprefix("counts/"): json.loads(each.raw) for each in entries}
        return {name: tuple(found.get(name, (0, "0"))) for name in PARTITIONS}

    def ids(self, partition):
        return [entry_id for entry_id, _ in self.redis.xrange(f"events:{partition}")]

    def wait_shared_by(self, *names):
        """Wait until just these workers have even shares, and each stream is counted further."""

        def shares():
            return Counter(map(tuple, self.notes.at_work().values()))

        def is_even():
            found = shares()
            is_all = found.keys() == {(name,) for name in names}
            return is_all and max(found.values()) - min(found.values()) <= 1

        until(is_even, explain=lambda: f"{shares()}\n{self._logs_of(names)}")
        self.wait_counted_further()

    def _logs_of(self, names):
        """The exit code of each of these workers, and the end of its output without the notes."""
        lines = []
        for name in names:
            worker = self.workers[name]
            output = worker.log.read_text().splitlines()
            lines.append(f"--- {name}, exit code {worker.process.poll()}")
            lines += [line for line in output if not line.startswith("note ")][-20:]
        return "\n".join(lines)

    def wait_counted_further(self):
        before = self.checkpoints()
        until(
            lambda: all(now[0] > before[name][0] for name, now in self.checkpoints().items()),
            every_s=0.2,
        )

    def check_counts(self):
        """With the producer stopped: the checkpoints reach the ends, with the right counts."""
        ids = {name: self.ids(name) for name in PARTITIONS}
        until(lambda: all(now[1] == ids[name][-1] for name, now in self.checkpoints().items()))
        assert self.checkpoints() == {name: (len(each), each[-1]) for name, each in ids.items()}

    def check_notes(self):
        """With the workers stopped: one owner at a time, and no entry in two checkpoints' steps."""
        for name in PARTITIONS:
            spans = sorted(self.notes.spans[name], key=lambda span: span.began_s)
            for earlier, later in itertools.pairwise(spans):
                assert earlier.ended_s <= later.began_s, f"two owners of {name}"
                assert earlier.token <= later.token
                assert earlier.token < later.token or earlier.worker == later.worker
            writes, ids = self.notes.writes[name], self.ids(name)
            assert writes
            for write in writes:
                assert ids[write["count"] - 1] == write["last_id"]
                granted = max(span.token for span in spans if span.token < write["slot"])
                assert write["token"] == granted, f"a former owner of {name} has written"
            counts = [write["count"] for write in sorted(writes, key=lambda each: each["slot"])]
            assert counts == sorted(set(counts)), f"entries of {name} were counted twice"
