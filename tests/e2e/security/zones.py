"""The service of the cluster in ``test_rights_table``."""

from trex_paxos.service import command, query


class Zones:
    touches: int

    def __init__(self) -> None:
        self.touches = 0

    @query
    def secrets(self) -> str:
        return "planted-app planted-shared planted-other"

    @query
    def touched(self) -> int:
        return self.touches

    @command
    def touch(self) -> None:
        self.touches += 1
