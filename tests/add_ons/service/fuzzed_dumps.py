"""Cases for ``tests/fuzz``: edited dumps of random classes, and damaged snapshots to dump."""

import functools
import json
from random import Random

from tests.add_ons.service.dumping import backup, dumped, started
from tests.add_ons.service.local import Local
from tests.add_ons.service.programs import Program
from tests.fuzz.mutate import spoilt
from trex_paxos.service.dumps.dumping import SavedService, ServiceDump

_ODD = (None, True, -1, 2**64, 0.5, "", "A", "$", "\ud800", [], [[]], [[1, 2]], {}, {"$int": "1"})
_KEYS = ("$type", "$pairs", "$items", "$other", "$unset", "$extra", "$fold", "$buckets", "1", "x")


@functools.cache
def _filled(seed):
    program = Program(seed)
    local = Local(program.module().Shop, level=6)
    for at, shape in enumerate(program.shapes):
        local("run", f"self.a{at} = {shape.value()}")
    return local, dumped(local)


def edit_case(chance: Random) -> tuple[int, str]:
    seed = chance.randrange(40)
    document = json.loads(_filled(seed)[1])
    inner = [document["state"]]
    for each in inner:  # the list grows meanwhile
        values = each.values() if isinstance(each, dict) else each
        inner += [it for it in values if isinstance(it, dict | list)]
    edited, value = chance.choice(inner), json.loads(json.dumps(chance.choice((*_ODD, *inner))))
    if isinstance(edited, dict):
        edited[chance.choice((*edited, chance.choice(_KEYS)))] = value
    else:
        edited[chance.randint(0, len(edited)) :] = [value]
    return seed, json.dumps(document)


def load(case: tuple[int, str]) -> None:
    """A voter can start from each seed that a load writes."""
    started(case[1], _filled(case[0])[0].machine.service.cls)


def snapshot_case(chance: Random) -> bytes:
    return spoilt(_filled(chance.randrange(40))[0].snapshot(), chance, ())


def dump(data: bytes) -> None:
    found = ServiceDump()
    if not found.add([SavedService(backup(_filled(0)[0], data))]):
        json.loads("".join(found.text()))
