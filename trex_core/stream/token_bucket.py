"""A token bucket, for rate limits. Pure: callers pass the time, in seconds."""

from __future__ import annotations


class TokenBucket:
    """A bucket that gains ``per_s`` tokens a second, up to ``capacity``. The bucket is full at
    ``now_s``.

    To drop what exceeds the rate, call :meth:`take`. To delay the excess, or if the cost is known
    only afterwards, call :meth:`refill` and then :meth:`spend`, which may leave a debt.
    """

    __slots__ = ("_capacity", "_per_s", "_refilled_s", "_tokens")

    def __init__(self, per_s: float, capacity: float, now_s: float = 0.0) -> None:
        self._per_s = per_s
        self._capacity = capacity
        self._tokens = capacity
        self._refilled_s = now_s

    @property
    def tokens(self) -> float:
        """The balance as of the last refill; negative in debt."""
        return self._tokens

    @property
    def debt_s(self) -> float:
        """Seconds from the last refill until the debt is repaid; 0 if there is none."""
        return max(0.0, -self._tokens / self._per_s)

    def refill(self, now_s: float) -> float:
        """Add the tokens gained since the last refill, and return the balance."""
        gained = (now_s - self._refilled_s) * self._per_s
        self._tokens = min(self._capacity, self._tokens + gained)
        self._refilled_s = now_s
        return self._tokens

    def spend(self, tokens: float) -> None:
        """Remove ``tokens``, even if that leaves a debt."""
        self._tokens -= tokens

    def take(self, wanted: int, now_s: float) -> int:
        """Refill, then remove up to ``wanted`` whole tokens without debt. Returns their number."""
        taken = max(0, min(wanted, int(self.refill(now_s))))
        self._tokens -= taken
        return taken
