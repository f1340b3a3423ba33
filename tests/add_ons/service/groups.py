"""A group of a sharded service as one machine, which is called as a voter and a mover would."""

import itertools

import msgspec

from tests.add_ons.service.local import Local
from trex_paxos.core.metadata import calls
from trex_paxos.core.metadata.calls import BucketPart, BucketRead, BucketStep, Returned, ShardsInit
from trex_paxos.service import command, current, query
from trex_paxos.service.definition.keys import bucket_of
from trex_paxos.service.shards.buckets import StepResult, data_hash

KEY = "ann"
BUCKET = bucket_of(KEY)
NEIGHBOUR = next(key for key in map(str, itertools.count()) if bucket_of(key) == BUCKET)


class Diaries:
    entries: dict[str, list[str]]

    def __init__(self) -> None:
        self.entries = {}

    @command(key="name")
    def write(self, name: str, entry: str) -> float:
        self.entries.setdefault(name, []).append(entry)
        return current.time

    @query(key="name")
    def read(self, name: str) -> list[str]:
        return self.entries.get(name, [])

    @query
    def names(self) -> list[str]:
        return list(self.entries)


class LocalGroup(Local):
    """The group ``name`` in a set whose only founder is "a"; in no set without a name."""

    def __init__(self, cls=Diaries, name=""):
        super().__init__(cls)
        if name:
            assert isinstance(self.submit(ShardsInit(name, ("a",))), Returned)

    @property
    def held(self):
        return self.machine.instance

    @property
    def place(self):
        return self.held.table.places[BUCKET]

    def submit(self, request):
        data = calls.encode_request(request)
        assert not self.machine.why_no_call(data)
        return calls.decode_call_result(self.apply(data))

    def ask(self, request):
        return calls.decode_call_result(self.machine.query(calls.encode_request(request)))

    def request(self, step, epoch, part=None, to=""):
        part = part and msgspec.structs.replace(part, shape=part.shape or self.machine.shape)
        return BucketStep(step, self.held.table.set_id, BUCKET, epoch, to, part)

    def step(self, step, epoch, part=None, to=""):
        """A :class:`StepResult`, or the result that is none."""
        return value_in(self.submit(self.request(step, epoch, part, to)), StepResult)

    def part(self, epoch, offset=0):
        while (part := value_in(self.ask(BucketRead(BUCKET, epoch, offset)), BucketPart)) is None:
            pass
        return part

    def parts(self, epoch):
        """All parts of the frozen bucket."""
        parts = [self.part(epoch)]
        while parts[-1].size not in (parts[-1].offset, len(parts[-1].data)):
            parts.append(self.part(epoch, parts[-1].offset + len(parts[-1].data)))
        return parts

    def move_to(self, other):
        epoch = self.place.epoch
        self.step("freeze", epoch, to=other.held.table.group)
        for part in self.parts(epoch):
            result = other.step("install", epoch, part)
        assert result == StepResult(calls.BucketPlace("serving", epoch + 1))
        self.step("drop", epoch)


def value_in(result, kind):
    if not isinstance(result, Returned):
        return result
    return msgspec.msgpack.decode(result.value, type=kind | None)


def cut(data, source, size=1 << 20):
    """Any ``data`` as the parts of a bucket, with the right digest."""
    hashed = data_hash()
    hashed.update(data)
    offsets = [*range(0, len(data), size), len(data)] if len(data) > size else [0]
    return [
        BucketPart(at, len(data), hashed.digest(), data[at : at + size], source) for at in offsets
    ]
