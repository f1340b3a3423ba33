"""The sharded service under test. A deposit returns the balance, so a lost one is detected."""

import itertools
from functools import cache

from trex_paxos.service import bucket_of, command, query


class Accounts:
    balances: dict[str, int]

    def __init__(self) -> None:
        self.balances = {}

    @command(key="name")
    def deposit(self, name: str, amount: int = 1) -> int:
        self.balances[name] = self.balances.get(name, 0) + amount
        return self.balances[name]

    @query(key="name")
    def balance(self, name: str) -> int:
        return self.balances.get(name, 0)

    @query
    def all_balances(self) -> dict[str, int]:
        return self.balances


@cache
def name_in(bucket: int) -> str:
    """The name of an account in ``bucket``."""
    return next(name for n in itertools.count() if bucket_of(name := f"n{n}") == bucket)
