"""The options that control how a member is kept registered, and their validation."""

from dataclasses import dataclass

from trex_paxos.client.crowd_waits import CrowdedStart
from trex_paxos.client.holding.checks import Checker
from trex_paxos.client.holding.health import Rules
from trex_paxos.client.marked import CHECK_INTERVAL_S, CHECK_TIMEOUT_S, LINGER_S, check_room
from trex_paxos.client.registration import Callback, OnEvent
from trex_paxos.core.metadata.commands import MemberJoin
from trex_paxos.core.request_errors import TrexError
from trex_paxos.runtime.output.durations import SECONDS_MAX


@dataclass(frozen=True, kw_only=True)
class Options:
    """The arguments of :meth:`Client.registered`. Raises ``ValueError`` for a wrong one."""

    join: MemberJoin
    ttl_ms: int
    checker: Checker | None
    check_interval_s: float
    check_timeout_s: float
    rules: Rules
    grace_s: float | None
    linger_s: float
    wait: bool
    deadline_s: float | None
    on_joined: Callback | None
    on_lost: Callback | None
    on_event: OnEvent | None
    start: CrowdedStart | None = None

    async def outlasts_crowd(self, error: TrexError) -> bool:
        """True if the first join goes on after ``error``, because a whole fleet is starting."""
        return self.start is not None and await self.start.goes_on(error)

    @property
    def is_plain(self) -> bool:
        """True if the member has neither a check nor a grace time."""
        return self.checker is None and self.grace_s is None

    def __post_init__(self) -> None:
        self._validate_check()
        if self.is_plain:
            if not self.wait or self.linger_s != LINGER_S:
                raise ValueError("wait and linger_s can be set only together with check or grace_s")
            return
        if self.grace_s is not None:
            _validate_seconds("grace_s", self.grace_s)
        if not 0 <= self.linger_s < SECONDS_MAX:
            raise ValueError(f"linger_s must be a number of seconds, not {self.linger_s}")
        if self.join.state != "up":
            raise ValueError("a member with a check or a grace time sets its own state. Omit state")
        check_room(self.join.attributes)

    def _validate_check(self) -> None:
        settings = self.check_interval_s, self.check_timeout_s, self.rules
        if self.checker is None and settings != (CHECK_INTERVAL_S, CHECK_TIMEOUT_S, Rules()):
            raise ValueError("strict and the check_* options can be set only together with check")
        _validate_seconds("check_interval_s", self.check_interval_s)
        _validate_seconds("check_timeout_s", self.check_timeout_s)
        failures = self.rules.failures
        if type(failures) is not int or failures < 1:
            raise ValueError(f"check_failures must be a whole number above 0, not {failures!r}")
        if self.rules.is_strict and self.grace_s is not None:
            raise ValueError(
                "a strict member cannot have a grace time, because it could receive requests "
                "after its lease has expired. Omit grace_s"
            )


def _validate_seconds(name: str, seconds: float) -> None:
    if not 0 < seconds < SECONDS_MAX:
        raise ValueError(f"{name} must be a number of seconds above 0, not {seconds!r}")
