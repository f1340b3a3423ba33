"""Cases for ``tests/fuzz``: calls whose arguments are of random types, and are damaged."""

import functools
from itertools import count
from random import Random

import msgspec

from tests.add_ons.service.local import Local
from tests.add_ons.service.programs import Program
from tests.fuzz.mutate import message, spoilt
from trex_paxos.core.metadata import calls
from trex_paxos.core.metadata.commands import CommandError

COMMON, PROGRAMS = 12, 500
"""Making a program takes long, so most cases are for the first few."""


@functools.cache
def _service(seed):
    """Replicas by their levels, and some good arguments for their command ``put0``."""
    program = next(it for n in count(seed, PROGRAMS) if _is_worthy(it := Program(n)))
    module, shape = program.module(), program.shapes[0]
    replicas = {level: Local(module.Shop, level) for level in (5, 6)}
    codec = replicas[6].machine.service.methods["put0"].parameters["value"]
    return replicas, tuple(codec.encode(eval(shape.value(), vars(module))) for _ in range(4))


def _is_worthy(program):
    shape = program.shapes[0]
    return shape.sorts & {"array", "map"} and not shape.first


def _with_other_part(value, chance):
    """A decoded argument in which one part is replaced, so that most of it still fits."""
    if isinstance(value, list | dict) and value and chance.random() < 0.8:
        key = chance.choice(list(value) if isinstance(value, dict) else range(len(value)))
        value[key] = _with_other_part(value[key], chance)
        return value
    if isinstance(value, bytes) and chance.random() < 0.8:
        return spoilt(value, chance, ())
    return msgspec.Raw(message(chance.choice((int, str, bytes, list[int], dict[str, int])), chance))


def call_case(chance: Random) -> tuple[int, int, bytes]:
    """The seed of a program, a feature level, and a request."""
    seed = chance.randrange(PROGRAMS if chance.random() < 0.02 else COMMON)
    level = chance.choice((5, 6, 6))
    good = _service(seed)[1]
    data, way = chance.choice(good), chance.randrange(4)
    try:
        loose = msgspec.msgpack.decode(data)
        if way == 0:
            text = spoilt(msgspec.json.encode(loose), chance, ()).decode(errors="replace")
            ask = calls.ServiceParse("put0", (text,), {})
            if chance.random() < 0.5:
                ask = calls.ServiceParseJson("put0", f'{{"value":{text}}}'.encode())
            return seed, level, calls.encode_request(ask)
        if way == 1:
            data = msgspec.msgpack.encode(_with_other_part(loose, chance))
    except msgspec.DecodeError, TypeError:  # it has keys or extensions that only TRex knows
        way = 2
    data = spoilt(data, chance, good) if way > 1 else data
    return seed, level, calls.encode_request(calls.ServiceCall("put0", 1, {"value": data}))


def take_call(case: tuple[int, int, bytes]) -> None:
    """No call that a leader admits stops a replica, at this level or the next."""
    seed, level, data = case
    replicas = _service(seed)[0]
    leader = replicas[level]
    answer = calls.decode_call_result(leader.machine.query(data))
    if isinstance(answer, calls.Returned):  # the call for a command line
        is_json = isinstance(calls.decode_request(data), calls.ServiceParseJson)
        data = msgspec.msgpack.decode(answer.value)["call"] if is_json else answer.value
    if why := leader.machine.why_no_call(data):
        raise CommandError(why)
    assert leader.machine.why_too_new(data, {2: frozenset()}) == ""
    for replica in (leader, replicas[6]):
        calls.decode_call_result(replica.apply(data))
    replica.machine.restore(snapshot := replica.snapshot())
    assert replica.snapshot() == snapshot
