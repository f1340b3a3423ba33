"""A metadata machine to which a test applies commands, and the commands that make rings."""

from __future__ import annotations

import msgspec

from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.commands import (
    Member,
    RejectedResult,
    decode_reply,
    decode_result,
    encode_command,
    encode_question,
)
from trex_paxos.core.metadata.queries import answer
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.metadata.transitions import apply


class Log:
    """Applies commands in ascending slots; keeps the newest changes."""

    def __init__(self):
        self.state = EMPTY
        self.changes = ()

    def do(self, command):
        self.state, result, self.changes = apply(
            self.state, self.state.slot + 1, encode_command(command)
        )
        return decode_result(result)

    def reason(self, command):
        before = self.state
        result = self.do(command)
        assert isinstance(result, RejectedResult) and self.changes == ()
        assert msgspec.structs.replace(self.state, slot=before.slot) == before
        return result.reason

    def ask(self, question):
        return decode_reply(answer(self.state, encode_question(question)))


def member(name, zone=None, weight=1, state="up", tokens=None, slot=1):
    return Member(name, None, zone, weight, state, {}, tokens, 0, slot, slot)


def create(name, prefix):
    return c.ConfigPut(f"ring/{name}/prefix", prefix)


def together(*operations):
    return c.Txn((), operations)


def log_of(*commands, level=5):
    log = Log()
    for command in (c.LevelRaise(level), *commands):
        assert isinstance(result := log.do(command), c.Done), result
    return log
