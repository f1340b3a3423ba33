"""A log of older levels gives the same bytes as in a release that had no higher one."""

from __future__ import annotations

import os
import pickle
import random
import subprocess
import sys

from tests.helpers.releases import SECOND, VERSIONS, check_out, environment_of
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.kv import commands as kv
from trex_paxos.core.metadata.rings.specs import ALL_SETTINGS, PREFIX, key_of

REPLAY = """
import importlib, pickle, sys
from trex_paxos.core.metadata import commands

module = "state" if commands.LEVEL == 3 else "machine"
MetadataMachine = importlib.import_module(f"trex_paxos.core.metadata.{module}").MetadataMachine
told = []
for log in pickle.load(sys.stdin.buffer):
    machine = MetadataMachine()
    for slot, command in enumerate(log, 1):
        result = machine.apply(slot, command)
        rows = [row and commands.encode_row(row) for c in machine.changes for row in (c.old, c.new)]
        state = b"".join(machine.snapshot()) if slot % 5 == 0 else None
        told.append((command, result, rows, state, commands.what_changes(command)))
pickle.dump((commands.LEVEL, told), sys.stdout.buffer)
"""
NEWER = (
    kv.KvPut(b"a", b""),
    kv.KvDelete(b"a"),
    kv.KvTxn(then=(kv.KvTxn(),)),
    kv.KvGrant(5),
    kv.KvRevoke(1),
    kv.KvCompact(1),
    c.LevelRaise(4),
)


def drawn(chance, slot):
    pick = chance.choice
    lease = slot - slot % 25 + 1

    def write():
        key = pick(("", "a", "é", "z", "trex/bytes/ff", "trex/bytes/x", "ring/tokens_per_weight"))
        text, raw = pick(("", "2", "éé")), pick((b"2", b"\xff"))
        return pick(
            (
                *[c.ConfigPut(key, text), c.KeyPut(key, text, lease)] * 3,
                c.BytesPut(key, raw, pick((0, lease))),
                c.ConfigDelete(key),
                c.MemberJoin(key, lease=pick((0, lease))),
                c.MemberLeave(key),
            )
        )

    if slot % 25 in (1, 24):
        return c.encode_command(c.LeaseGrant(1000) if slot % 25 == 1 else c.LeaseExpire(lease))
    last = pick((c.ConfigGet("a"), c.ConfigRange("", ""), c.ConfigDeleteRange("b", "u")))
    others = (
        c.Txn((c.ConfigCompare("a", True),), (write(), write(), last), (c.LeaseGet(lease), last)),
        c.ConfigCas("a", pick((0, slot - 1)), pick((None, "x"))),
        c.BytesCas("é", pick((0, slot - 1)), b"\xff"),
        c.ClaimPut("lock", "a", lease),
        c.LevelRaise(2 + (slot > 60)),
        pick(NEWER),
    )
    data = bytearray(c.encode_command(pick((write(), pick(others)))))
    if data[1] > 3 or chance.random() < 0.05:
        data[1] = chance.randrange(4)
    if chance.random() < 0.1:
        data[chance.randrange(2, len(data))] = chance.randrange(256)
    return bytes(data)


def replayed(logs, folder, environment):
    done = subprocess.run(
        [sys.executable, "-c", REPLAY],
        input=pickle.dumps(logs),
        cwd=folder,
        env=os.environ | environment,
        capture_output=True,
    )
    assert done.returncode == 0, done.stderr.decode()
    return pickle.loads(done.stdout)


def test_older_levels_do_what_they_did(tmp_path):
    release = check_out(SECOND, tmp_path / "release")
    chance = random.Random(1)
    logs = [[drawn(chance, slot) for slot in range(1, 301)] for _ in range(20)]
    level, theirs = replayed(logs, tmp_path, environment_of(release))
    known, ours = replayed(logs, tmp_path, {"PYTHONPATH": os.pathsep.join(sys.path)})
    assert (level, known) == (3, c.LEVEL)
    for mine, expected in zip(ours, theirs, strict=True):
        assert mine == expected
    reasons = {getattr(c.decode_result(each[1]), "reason", "") for each in ours}
    assert reasons >= {"", "malformed", "level", "invalid", "not_found", "lease_not_found"}


def ring_log(level):
    """Writes of each ring setting, with good and bad values, and of keys that are no setting."""
    commands = [c.LevelRaise(level), c.ConfigPut("ring/a/prefix", "a/")]
    for name in ("", "a", "missing"):
        for part in (*ALL_SETTINGS, "unknown"):
            key = key_of(name, part)
            commands += (c.ConfigPut(key, value) for value in ("2", "500", "0", "balanced"))
            commands += (kv.KvPut(key.encode(), b"500"), c.Txn((), (c.ConfigPut(key, "500"),)))
            commands.append(c.ConfigDelete(key))
    commands.append(c.ConfigDelete(key_of("a", PREFIX)))
    return [c.encode_command(each) for each in commands]


def test_ring_settings_below_level_8_do_what_they_did(tmp_path):
    release = check_out(VERSIONS["0.3.0"], tmp_path / "release")
    logs = [ring_log(level) for level in range(2, 8)]
    level, theirs = replayed(logs, tmp_path, environment_of(release))
    known, ours = replayed(logs, tmp_path, {"PYTHONPATH": os.pathsep.join(sys.path)})
    assert (level, known) == (7, c.LEVEL)
    for mine, expected in zip(ours, theirs, strict=True):
        assert mine == expected
    assert any(b"ring/remove_after_s" in each[1] for each in ours), "a rejection lists the settings"
