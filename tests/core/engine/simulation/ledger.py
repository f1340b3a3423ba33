"""The simulation's machine. Its state is a hash of all commands so far, in their order."""

from collections.abc import Callable
from hashlib import blake2b

NAME_BYTES = 8
"""Each command and query begins with a unique name of this length."""
FAILS = b"!"
"""The first byte of a request at which the machine raises."""
EMPTY = bytes(8)


def after(state: bytes, command: bytes) -> bytes:
    summary = b"%b%b%d" % (state, command[:NAME_BYTES], len(command))
    return blake2b(summary, digest_size=len(EMPTY)).digest()


class Ledger:
    def __init__(
        self, witness: Callable[[int, bytes, bytes], None], state_bytes: int, *, undo: bool
    ) -> None:
        self.state = EMPTY
        self.undo = undo
        self.restores = 0
        self._witness = witness
        self._copies = 1 + state_bytes // len(EMPTY)
        self._has_raised = False

    def apply(self, slot: int, command: bytes) -> bytes:
        self._witness(slot, command, self.state)
        self.state = after(self.state, command)
        if command.startswith(FAILS):
            self._has_raised = True
            raise LookupError("as the command asks")
        return command[:NAME_BYTES] + self.state

    def query(self, query: bytes) -> bytes:
        if query.startswith(FAILS):
            raise LookupError("as the query asks")
        return query[:NAME_BYTES] + self.state

    def snapshot(self) -> list[bytes]:
        return [self.state * self._copies]

    def restore(self, data: bytes) -> None:
        self.state = data[: len(EMPTY)]
        assert [data] == self.snapshot(), "a snapshot has changed on its way"
        if not (self.undo and self._has_raised):  # an undo does not count
            self.restores += 1
        self._has_raised = False


class ChangedLedger(Ledger):
    """New code, which gives other results in every third slot, and other texts in exceptions."""

    def __init__(self, state_bytes: int, *, undo: bool) -> None:
        self.slots: set[int] = set()
        self.changed: set[int] = set()
        super().__init__(lambda slot, *_: self.slots.add(slot), state_bytes, undo=undo)

    def apply(self, slot: int, command: bytes) -> bytes:
        is_changed = slot % 3 == 0
        if is_changed:
            self.changed.add(slot)
        try:
            return super().apply(slot, command) + (b"new" if is_changed else b"")
        except LookupError:
            raise (KeyError if is_changed else LookupError)("in new words") from None
