"""A service with pydantic's models, the collections of the standard library, and a hook."""

import time
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass
from pathlib import Path

from pydantic import BaseModel, ConfigDict, PrivateAttr

from trex_paxos.service import command, query


class Shelf(BaseModel):
    model_config = ConfigDict(frozen=True)
    number: int = 1


class Loan(BaseModel):
    reader: str
    at: float = 0.0
    shelf: Shelf | None = None
    _renewals: int = PrivateAttr(0)


@dataclass
class Fee:
    cents: int

    def __post_init__(self) -> None:
        self.cents *= 100
        self.label = f"{self.cents} cents"


class Library:
    shelf: Shelf
    loans: defaultdict[str, list[Loan]]
    counts: Counter[str]
    recent: OrderedDict[Path, Fee]
    last: deque[str]

    def __init__(self) -> None:
        self.shelf, self.loans, self.counts = Shelf(), defaultdict(list), Counter()
        self.recent, self.last = OrderedDict(), deque(maxlen=2)

    @command
    def lend(self, loan: Loan, file: str) -> Loan:
        loan.shelf = self.shelf
        self.loans[loan.reader].append(loan)
        self.counts[loan.reader] += 1
        self.recent[Path(file)] = Fee(2)
        self.recent.move_to_end(Path(file))
        self.last.append(loan.reader)
        return loan

    @command
    def renew(self) -> int:
        self.loans["ann"][0]._renewals += 1
        return self.loans["ann"][0]._renewals

    @command
    def stamp(self) -> None:
        self.loans["ann"][0].at = time.time()

    @query
    def count(self, reader: str) -> int:
        return len(self.loans[reader])
