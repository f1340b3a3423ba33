"""Engines whose every message, write and tick a test controls."""

from collections import defaultdict
from uuid import UUID

import pytest

from trex_paxos.core.engine.messages import open_envelope
from trex_paxos.core.engine.records import initial_records, read_records
from trex_paxos.core.wire.frames import Channel, Identity, encode_body, frame
from trex_paxos.engine import Engine, EngineFailedError, first_records

CLUSTER = UUID(int=7)
NEW_CLUSTER = UUID(int=8)
MIB = 1 << 20


class Tape:
    """Appends each command to its state, without the padding. The result is the new length."""

    def __init__(self, data=b""):
        self.data = data

    def apply(self, _slot, command):
        self.data += command.rstrip()
        if command == b"!":
            raise KeyError("bad command")
        return b"%d" % len(self.data)

    def query(self, query):
        if query == b"!":
            raise KeyError("bad query")
        return self.data

    def snapshot(self):
        return [self.data]

    def restore(self, data):
        self.data = bytes(data)


def replayed(records):
    """The commands that a start from ``records`` applies."""
    machine, commands = Tape(), []
    machine.apply = lambda _slot, command: commands.append(command) or b""
    Engine(machine, records, strict_replay=False)
    return commands


def opened(to, data, cluster=CLUSTER):
    header, _, messages = open_envelope(data, Identity(cluster.bytes, to))
    return header, messages


def envelope(sender, to, *messages):
    """What the first start of the founder ``sender`` would send."""
    me = Identity(CLUSTER.bytes, sender, sender, 1)
    return frame(me, Channel.ENGINE, encode_body(messages), counter=to)


def without_notice(to, data, cluster):
    """The envelope ``data`` as 0.7.0 would have sent it."""
    header, messages = opened(to, data, cluster)
    me = Identity(cluster.bytes, header.sender, header.incarnation, header.boot)
    return frame(me, Channel.ENGINE, encode_body(messages), salt=header.salt, counter=to)


class Group:
    """All work is done at once, but for the disks in ``slow`` and the messages that ``hold`` names.
    The engines in ``paused`` get neither ticks nor messages."""

    def __init__(self, count=3, machine=Tape, cluster=CLUSTER, classes=()):
        self.classes = dict(classes)
        """By voter: the ``Engine`` of another release."""
        self.cluster = cluster
        self.founders = tuple(range(1, count + 1))
        self.machine = machine
        self.engines, self.machines, self.disks = {}, {}, {}
        self.writes, self.answers = {}, {}
        self.slow, self.paused = set(), set()
        self.sent = defaultdict(list)
        """By the class of the message: sender, receiver and message."""
        self.wire, self.held = [], []
        self.has_notices = True
        self.incarnation = 0
        self.hold()
        for voter in self.founders:
            self.format(voter)

    def __getitem__(self, voter):
        return self.engines[voter]

    def format(self, voter, voters=(), *, joining=False, state=None, machine=None):
        self.incarnation += 1  # not drawn, because it seeds the elections
        me = Identity(self.cluster.bytes, voter, self.incarnation)
        parts = read_records(first_records(self.cluster, voter=1, voters=[1], state=state)).snapshot
        self.disks[voter] = initial_records(
            me, voters or self.founders, is_joining=joining, parts=parts
        )
        self.start(voter, machine)

    def start(self, voter, machine=None, **options):
        self.machines[voter] = machine or self.machine()
        engine = self.classes.get(voter, Engine)
        self.engines[voter] = engine(self.machines[voter], self.disks[voter], **options)
        self.writes[voter], self.answers[voter] = [], {}

    def close(self, *voters):
        for voter in voters:
            self[voter].close()
        self.settle()

    def hold(self, *kinds, to=None):
        """From now on, put envelopes with a message of these ``kinds`` into ``held``."""
        self._kinds, self._to = kinds, to

    def release(self):
        held, self.held = self.held, []
        for to, data in held:
            self[to].receive(data)
        self.settle()

    @property
    def running(self):
        return [voter for voter in self.engines if voter not in self.paused]

    def work(self, voter):
        """Do one engine's work. Returns True if that may have caused more."""
        work = self[voter].take_work()
        for answer in work.answers:
            assert answer.request not in self.answers[voter], "a second answer"
            self.answers[voter][answer.request] = answer
        for to, data in work.messages:
            self._send(voter, to, data)
        self.writes[voter] += work.writes
        if voter in self.slow or not self.writes[voter]:
            return bool(work.messages)
        write = self.writes[voter].pop(0)
        self.disks[voter] = ([] if write.replaces else self.disks[voter]) + write.records
        self[voter].stored(write.number)
        return True

    def _send(self, voter, to, data):
        if not self.has_notices:
            data = without_notice(to, data, self.cluster)
        self.wire.append((to, data))
        _, messages = opened(to, data, self.cluster)
        for message in messages:
            self.sent[type(message)].append((voter, to, message))
        if self._to in (None, to) and any(isinstance(each, self._kinds) for each in messages):
            self.held.append((to, data))
        elif to in self.running:
            self[to].receive(data)

    def settle(self):
        for _ in range(1000):
            if not sum(map(self.work, self.running)):
                return
        raise AssertionError("the work never ends")

    def tick(self, count=1):
        for _ in range(count):
            for voter in self.running:
                self[voter].tick()
            self.settle()

    def until(self, look, ticks=600):
        self.settle()
        for _ in range(ticks):
            if found := look():
                return found
            self.tick()
        raise AssertionError([self[voter].status() for voter in self.running])

    def halt_of(self, voter):
        """Run until ``voter`` has halted, and pause it. Returns its error's text."""
        with pytest.raises(EngineFailedError):
            self.tick(600)
        with pytest.raises(EngineFailedError, match="has halted") as raised:
            self[voter].status()
        self.paused.add(voter)
        return str(raised.value)

    def answer(self, voter, request, ticks=600):
        return self.until(lambda: self.answers[voter].get(request), ticks)

    def result(self, voter, request):
        answer = self.answer(voter, request)
        assert answer.error is None
        return answer.result

    def give_up(self, voter, request):
        self.settle()
        assert request not in self.answers[voter]
        self[voter].give_up(request)
        return self.answer(voter, request, 1).error

    def submit(self, voter, command):
        return self.result(voter, self[voter].submit(command))

    def read(self, voter):
        return self.result(voter, self[voter].query(b""))

    def change(self, voter, **change):
        self.result(voter, self[voter].change_voters(**change))

    def snapshot(self, voter=1):
        """Commit so much padding that each running engine takes a snapshot."""
        for _ in range(3):
            self.submit(voter, b" " * MIB)
        self.tick(6)


def serving(count=3, machine=Tape, classes=()):
    """A group in which voter 1 leads, and each voter has a session."""
    group = Group(count, machine, classes=classes)
    group.submit(1, b"")
    group.result(1, group[1].hand_over(1))
    for voter in group.founders:
        group.submit(voter, b"")
    group.sent.clear()
    return group


def founded_from(state, cluster=NEW_CLUSTER):
    """A group whose founders were formatted with ``state``."""
    group = Group(cluster=cluster)
    for voter in group.founders:
        group.format(voter, state=state)
    return group


def damaged(data, random):
    """``data`` with a random piece cut out, put in, or replaced."""
    at = random.randrange(len(data))
    changed = data[:at] + random.randbytes(random.randrange(9)) + data[at + random.randrange(9) :]
    return data + b"\0" if changed == data else changed
