"""The one true history, and the truth of each answer.

The judge sees each ``apply``, so it needs no search for an order. A command takes effect when the
first machine applies it, which must be at the end of the history, and before the answer. A query
must see a state that was the newest at some time since its call. Together, that is linearizability.
"""

from dataclasses import dataclass

from tests.core.engine.simulation.ledger import FAILS, NAME_BYTES, after
from trex_paxos.core.engine.node import OUTVOTED
from trex_paxos.core.snapshot import decode_snapshot
from trex_paxos.core.wire.messages import COMMAND_BYTES_MAX
from trex_paxos.engine import EngineAnswer, Failed, NoQuorum, OutcomeUnknown, TooLarge


@dataclass
class Request:
    kind: str
    name: bytes = b""
    size: int = 0
    newest: int = 0
    """The position of the newest state at the time of the call."""
    is_given_up: bool = False
    answer: EngineAnswer | None = None
    at_least: int = 0


@dataclass(frozen=True)
class Applied:
    slot: int
    before: bytes
    after: bytes


def is_a(error: Exception | None, kind: type) -> bool:
    """Like ``isinstance``, but by name, since an earlier release has classes of its own."""
    return any(each.__name__ == kind.__name__ for each in type(error).__mro__)


def is_outvoted(request: Request) -> bool:
    """True if the engine has rejected ``request`` because a majority differs from it."""
    return OUTVOTED in str(request.answer.error)


class Judge:
    def __init__(self, state: bytes, slot: int, *, undo: bool) -> None:
        """The history begins with ``state``, and above ``slot``."""
        self.first_state = self.state = state
        self.applied: dict[bytes, Applied] = {}
        self._undo = undo
        self._slot = slot
        self._positions = {state: 0}
        self._state_slots: dict[bytes, int] = {}
        self._may_run: dict[bytes, int] = {}
        """The size of each command that was submitted, unless an error says that it never runs."""
        self._seen: list[tuple[int, bytes, bytes]] = []

    def witness(self, slot: int, command: bytes, before: bytes) -> None:
        """Note an ``apply``. It is judged later, since an engine catches its machine's errors."""
        self._seen.append((slot, command, before))

    def check_history(self) -> None:
        for slot, command, before in self._seen:
            name = command[:NAME_BYTES]
            assert self._may_run.get(name) == len(command), f"{name} ran, but must never run"
            if known := self.applied.get(name):
                assert known.slot == slot, f"{name} ran twice, in {known.slot} and {slot}"
                assert known.before == before, f"the machines differ before slot {slot}"
                continue
            assert slot > self._slot and before == self.state, f"the history forks at slot {slot}"
            self._slot = slot
            if not (self._undo and name.startswith(FAILS)):
                self.state = after(before, command)
                self._positions[self.state] = len(self._positions)
                self._state_slots[self.state] = slot
            self.applied[name] = Applied(slot, before, self.state)
        self._seen.clear()

    def knows(self, state: bytes) -> bool:
        """True if ``state`` has been the newest at some time."""
        return state in self._positions

    def called(self, kind: str, data: bytes) -> Request:
        self.check_history()
        if kind == "command":
            self._may_run[data[:NAME_BYTES]] = len(data)
        return Request(kind, data[:NAME_BYTES], len(data), self._positions[self.state])

    def called_locally(self, data: bytes, at_least: int) -> Request:
        self.check_history()
        return Request("local query", data[:NAME_BYTES], len(data), at_least=at_least)

    def answered(self, request: Request, local_state: bytes, *, may_be_removed: bool) -> None:
        self.check_history()
        error = request.answer.error
        assert is_a(error, TooLarge) == (request.size > COMMAND_BYTES_MAX), request
        if is_a(error, NoQuorum):
            assert request.is_given_up, f"the engine gave up by itself: {request}"
        if error is None or is_a(error, Failed):
            assert request.name.startswith(FAILS) == (error is not None), request
        if request.kind == "query":
            self._check_query(request)
        elif request.kind == "local query":
            request.newest = sum(slot <= request.at_least for slot in self._state_slots.values())
            self._check_query(request)
        elif request.kind == "save":
            self._check_save(request, local_state)
        elif request.kind == "command":
            if is_a(error, OutcomeUnknown):
                assert request.is_given_up or may_be_removed, f"needless doubt: {request}"
            else:
                self._check_command(request, local_state)

    def _check_query(self, request: Request) -> None:
        result, error = request.answer.result, request.answer.error
        if error is None:
            assert result[:NAME_BYTES] == request.name, f"the result of another query: {request}"
            position = self._positions.get(result[NAME_BYTES:], -1)
            assert position >= request.newest, f"a stale read, of state {position}: {request}"
        else:
            assert error.ran is is_a(error, Failed), request

    def _check_save(self, request: Request, local_state: bytes) -> None:
        if error := request.answer.error:
            assert error.ran is False, request
            return
        saved = decode_snapshot(request.answer.result)
        state = saved.machine[: len(local_state)]
        position = self._positions.get(state, -1)
        assert position >= request.newest, f"a stale read, of state {position}, is saved"
        assert saved.slot >= self._state_slots.get(state, 0), "a saved state has too low a slot"

    def _check_command(self, request: Request, local_state: bytes) -> None:
        result, error = request.answer.result, request.answer.error
        applied = self.applied.get(request.name)
        if error is not None and not error.ran:
            assert applied is None, f"it ran, but its error denies that: {request}"
            del self._may_run[request.name]
            return
        assert applied is not None, f"it has not run, but its answer says so: {request}"
        position = self._positions.get(local_state, -1)
        assert position >= self._positions[applied.after], f"not applied locally: {request}"
        if error is None:
            assert result == request.name + applied.after, f"a wrong result: {request}"
        elif is_a(error, Failed):
            told = error.detail, error.slot, error.undone
            assert told == ("LookupError", applied.slot, self._undo), f"{told}: {request}"
