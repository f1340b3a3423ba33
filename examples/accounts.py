"""Accounts that survive their server."""

from trex_paxos.service import command, query


class Accounts:
    """An ordinary class. Its annotated attributes are the replicated state."""

    balances: dict[str, int]

    def __init__(self) -> None:
        self.balances = {}

    @command
    def deposit(self, name: str, amount: int) -> int:
        """Add to an account, and return its balance."""
        if amount <= 0:
            raise ValueError("the amount must be positive")
        self.balances[name] = self.balances.get(name, 0) + amount
        return self.balances[name]

    @query
    def balance(self, name: str) -> int:
        """The balance of an account."""
        return self.balances[name]


if __name__ == "__main__":
    from trex_paxos import connect_service_blocking, open_replica_blocking

    with connect_service_blocking(Accounts) as accounts:
        print("ann has", accounts.deposit("ann", 5))  # exactly once, whichever voter leads
        try:
            accounts.balance("bob")
        except KeyError as error:
            print("no account for", error)

    with open_replica_blocking(Accounts, name="report") as replica:
        replica.wait_ready(10)
        replica.barrier()  # what is read after this includes the deposit
        print("this process knows that ann has", replica.local.balance("ann"))
