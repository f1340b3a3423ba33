"""How a program wants its member to be kept."""

from dataclasses import dataclass
from typing import Final

from trex_paxos.core.metadata.commands import MemberJoin
from trex_paxos.voters.client.holding.checks import Checker
from trex_paxos.voters.client.marked import LINGER_S, check_room
from trex_paxos.voters.client.registration import Callback, OnEvent

SECONDS_MAX: Final = 10**9


@dataclass(frozen=True, kw_only=True)
class Options:
    """The arguments of :meth:`Client.registered`. Raises ``ValueError`` for a wrong one."""

    join: MemberJoin
    ttl_ms: int
    checker: Checker | None
    grace_s: float | None
    linger_s: float
    wait: bool
    deadline_s: float | None
    on_joined: Callback | None
    on_lost: Callback | None
    on_event: OnEvent | None

    @property
    def is_plain(self) -> bool:
        """True if the member has neither a check nor a grace time."""
        return self.checker is None and self.grace_s is None

    def __post_init__(self) -> None:
        if self.is_plain:
            if not self.wait or self.linger_s != LINGER_S:
                raise ValueError("wait and linger_s need check or grace_s. Give one of those too")
            return
        if self.grace_s is not None and not 0 < self.grace_s < SECONDS_MAX:
            raise ValueError(f"grace_s must be a number of seconds above 0, not {self.grace_s}")
        if not 0 <= self.linger_s < SECONDS_MAX:
            raise ValueError(f"linger_s must be a number of seconds, not {self.linger_s}")
        if self.join.state != "up":
            raise ValueError("a member with a check or a grace time sets its own state. Omit state")
        check_room(self.join.attributes)
