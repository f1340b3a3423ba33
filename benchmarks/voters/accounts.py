"""The service that ``benchmarks.voters.service`` calls. Voters import only this of it."""

from __future__ import annotations

from dataclasses import dataclass

from trex_paxos.service import command, query


class OverdrawnError(Exception):
    """An account has less than is asked for."""


@dataclass
class Account:
    """A small object."""

    owner: str
    balance: int
    is_locked: bool = False


class Accounts:
    """Accounts with the names "0", "1", and so on."""

    raises = (OverdrawnError,)
    accounts: dict[str, Account]

    def __init__(self) -> None:
        self.accounts = {}

    @command
    def open(self, count: int) -> int:
        """Open ``count`` more accounts. Returns how many there are."""
        for number in range(len(self.accounts), len(self.accounts) + count):
            self.accounts[str(number)] = Account(f"owner {number}", 100)
        return len(self.accounts)

    @command
    def add(self, name: str, amount: int) -> int:
        """Change a balance, and return it."""
        account = self.accounts[name]
        if account.balance + amount < 0:
            raise OverdrawnError(name, account.balance)
        account.balance += amount
        return account.balance

    @query
    def balance(self, name: str) -> int:
        """The balance of an account."""
        return self.accounts[name].balance


class ObjectAccounts(Accounts):
    """The same, kept as objects."""

    state_form = "objects"
