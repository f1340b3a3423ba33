"""The service under test. Its command is not idempotent, so a lost or repeated call is seen."""

from trex_paxos.service import command, query


class Journals:
    texts: dict[str, str]

    def __init__(self) -> None:
        self.texts = {}

    @command
    def append(self, key: str, word: str) -> str:
        self.texts[key] = self.texts.get(key, "") + word
        return self.texts[key]

    @query
    def read(self, key: str) -> str | None:
        return self.texts.get(key)
