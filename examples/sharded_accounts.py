"""Accounts that are spread over several groups of voters."""

from trex_paxos.service import command, query


class Accounts:
    """There is one instance for each of 256 buckets. It holds the accounts of that bucket."""

    balances: dict[str, int]

    def __init__(self) -> None:
        self.balances = {}

    @command(key="name")
    def deposit(self, name: str, amount: int) -> int:
        """Add to an account, and return its balance."""
        self.balances[name] = self.balances.get(name, 0) + amount
        return self.balances[name]

    @query(key="name")
    def balance(self, name: str) -> int:
        """The balance of an account."""
        return self.balances.get(name, 0)

    @query
    def total(self) -> int:
        """The sum of one bucket. A caller gets a list of 256."""
        return sum(self.balances.values())


if __name__ == "__main__":
    import sys
    from typing import cast

    from trex_paxos import connect_service_blocking

    with connect_service_blocking(Accounts, sys.argv[1:]) as accounts:  # each group's cluster file
        print("bob has", accounts.deposit("bob", 7))
        print("all have", sum(cast("list[int]", accounts.total())))
