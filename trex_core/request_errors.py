"""The exceptions that a request to the cluster can raise.

Programs import them from :mod:`trex_paxos.voters` or :mod:`trex_paxos.engine`.
"""

from __future__ import annotations

# ruff: noqa: N818 - these names are public API
from typing import Any, ClassVar, TypeVar

from trex_paxos.core.errors import BaseTrexError

_Error = TypeVar("_Error", bound="TrexError")


class TrexError(BaseTrexError):
    """A request to the cluster failed, or may have failed.

    - ``retry_safe``: true if you can repeat the request without the risk of applying it twice. It
      is false if the object that you called is closed or belongs to another process, because no
      retry can then succeed.
    - ``ran``: whether the method of a service or state machine ran. It is None if that is unknown,
      or if the error is not about such a method.
    """

    retry_safe: bool = False
    ran: ClassVar[bool | None] = None

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle the message and the attributes, whatever arguments a subclass takes."""
        return _restored, (type(self), self.args), vars(self)


def _restored(kind: type[TrexError], args: tuple[object, ...]) -> TrexError:
    error = kind.__new__(kind)
    error.args = args
    return error


class Unavailable(TrexError):
    """No voter could be reached before the timeout, so the request was not applied.

    A closed client raises this too, so check ``retry_safe`` before you retry.
    """

    retry_safe = True
    ran: ClassVar[bool | None] = False


class NoQuorum(TrexError):
    """Voters responded, but none could lead or accept the command before the timeout. The command
    was definitely not proposed, and will never be applied."""

    retry_safe = True
    ran: ClassVar[bool | None] = False
    _has_leader = False


def permanent(error: _Error) -> _Error:
    """``error``, marked so that a retry loop stops. For an object that is closed or unusable."""
    error.retry_safe = False
    return error


def had_no_effect(error: TrexError) -> bool:
    """True if ``error`` is ``retry_safe``, or would be if the client were still open."""
    return error.retry_safe or (isinstance(error, Unavailable) and error.ran is False)


def wrong_key(key: object) -> TypeError:
    """The error for a ring lookup whose key has the wrong type. No logged command returns it."""
    return TypeError(f"key must be str or bytes, not {key!r:.100}")


def late_at_leader(message: str) -> NoQuorum:
    """The error for a request that was not done in time, although a voter leads."""
    error = NoQuorum(message)
    error._has_leader = True  # noqa: SLF001 - not part of the public class
    return error


def was_late_at_leader(error: TrexError) -> bool:
    """True if ``error`` was created by :func:`late_at_leader`."""
    return isinstance(error, NoQuorum) and error._has_leader  # noqa: SLF001 - as above


class Rejected(TrexError):
    """The cluster definitely rejected the request.

    - ``reason``: a fixed word that your code can test. The usual reasons are ``not_found``,
      ``exists``, ``cas_failed``, ``lease_not_found``, ``invalid``, ``quota``, ``malformed``,
      ``level`` (the command needs a higher feature level), and ``refused`` (the general reason, as
      for a change of the voters that is not possible now).
    - ``detail``: an explanation for people.
    - ``slot``: the version that caused the rejection, such as the key's actual version after
      ``cas_failed``. It is 0 if that does not apply.

    No method of a service or state machine has run, unless the error is the subclass
    :class:`Failed`.
    """

    ran = False

    def __init__(self, reason: str, detail: str = "", slot: int = 0) -> None:
        found = f" (slot {slot})" if slot else ""
        super().__init__((f"{reason}: {detail}" if detail else reason) + found)
        self.reason = reason
        self.detail = detail
        self.slot = slot


class Failed(Rejected):
    """The state machine raised an exception in a command or a query.

    ``detail`` is the name of the exception's class. ``slot`` is the command's slot, or 0 for a
    query. ``message`` is the exception's text, if the cluster has reported it. ``undone`` is false
    if the machine keeps what the command changed before raising.
    """

    ran = True
    _is_logged = True

    def __init__(
        self, reason: str, detail: str = "", slot: int = 0, message: str = "", undone: bool = True
    ) -> None:
        super().__init__(reason, detail, slot)
        self.message = message
        self.undone = undone

    def __str__(self) -> str:
        where = f"in slot {self.slot}" if self.slot else "in a query"
        raised = f"the state machine raised {self.detail} {where}"
        if self.message:
            raised += f": {self.message}"
        if not self.slot:
            return raised
        if not self.undone:
            return f"{raised}. What it changed before that is kept"
        if not self._is_logged:
            return f"{raised}. Its state is as before"
        return f"{raised}. Its state is as before. The traceback is in the log of each voter"


def with_cause(error: Failed, cause: BaseException | None) -> Failed:
    """``error`` for a machine in this process. No log has the traceback, but ``cause`` has."""
    error.__cause__ = cause
    error._is_logged = False  # noqa: SLF001 - not part of the public class
    return error


class ResultLost(TrexError):
    """A method of a service ran, but the result is too large, cannot be encoded, or is not of the
    annotated type. A command was applied, so the call is not safe to repeat.
    """

    ran = True


class TooLarge(TrexError):
    """The command has more than COMMAND_BYTES_MAX bytes, or the query more than QUERY_BYTES_MAX.
    Split the request. Nothing was proposed.
    """

    ran = False


class Unauthorized(TrexError):
    """The client's certificate was revoked, or does not allow the request. The message names the
    missing permission. Nothing was proposed."""

    ran = False


class Compacted(TrexError):
    """The command was applied, but its result is no longer available.

    Either the result was acknowledged earlier and then discarded, or, in an engine, this voter
    caught up from a snapshot that does not include it.
    """

    ran = True


class Fenced(TrexError):
    """You can no longer rely on a lock or a lease, and another client may have taken over.

    Stop the work that it protects. Then acquire the lock again, or create a new lease.
    """


class NotGranted(TrexError, TimeoutError):
    """A wait timed out while other clients held the lock or kept the barrier closed. Your request
    for the lock has been withdrawn.

    :meth:`Registration.wait_joined` also raises this when it times out.
    """

    retry_safe = True


class Behind(TrexError, TimeoutError):
    """A wait timed out before some members had done what you waited for, such as applying a slot or
    copying their ranges of the ring. ``members`` has their ids.

    For partitions, ``members`` has the name of the worker that is being drained, or the names of
    the partitions whose functions did not stop.
    """

    retry_safe = True

    def __init__(self, why: str, members: tuple[str, ...]) -> None:
        super().__init__(why)
        self.members = members


class OutcomeUnknown(TrexError):
    """A command was sent, but its result is unknown. It may have been applied, or may be later.

    If you repeat the command, it could be applied twice. Instead, pass this error to the
    ``resolve`` method of the object that raised it (a :class:`Client`, or a :class:`Driver` if you
    run your own state machine). That method waits for the result. For a call to a service, use
    :func:`resolve_call`.

    You cannot use ``resolve`` in these cases:

    - An engine raised the error. Read the state to find out what happened.
    - The error was pickled, and so has lost the ``token`` that identifies the command. Read the
      state in this case too.
    - The request was administrative, such as ``raise_level``. Check the voters' status.

    The error's message says what happened, and may then advise the programmer what to do. The
    attribute ``summary`` holds only the first part, which you can show to your own users.
    """

    def __init__(self, summary: str, token: Any, advice: str = "") -> None:  # noqa: ANN401 - a driver's Ticket
        super().__init__(f"{summary}; {advice}" if advice else summary)
        self.summary = summary
        self.token = token

    def __reduce__(self) -> tuple[object, ...]:
        return _restored, (type(self), self.args), vars(self) | {"token": None}
