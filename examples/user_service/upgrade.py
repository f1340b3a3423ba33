"""Upgrade three voters from ``users.py`` to ``users_2.py``, one by one, while a client adds users.

``python upgrade.py FOLDER`` keeps the cluster's files in a new folder.
"""

import itertools
import json
import sys
import tempfile
import threading
from pathlib import Path

import anyio

from trex_paxos import open_driver
from trex_paxos.dashboard.local import Child, LocalCluster
from trex_paxos.voters import TrexError

HERE = Path(__file__).parent
START_S = 30


class Writer:
    """Adds one user after the other, in a thread of its own, and counts."""

    def __init__(self, cluster: Path) -> None:
        self.added: list[str] = []
        self.failed = 0
        self._more = threading.Event()
        self._enough = threading.Event()
        self._thread = threading.Thread(target=anyio.run, args=(self._write, cluster))
        self._thread.start()

    async def _write(self, cluster: Path) -> None:
        async with open_driver(cluster, deadline_s=START_S) as driver:
            for number in itertools.count(1):
                last = self._enough.is_set()
                email = f"User-{number}@example.org"
                try:
                    await driver.submit(json.dumps(["add", email, "A user"]).encode())
                    self.added.append(email)
                    self._more.set()
                except TrexError as error:
                    self.failed += 1
                    print(f"{email} was not added: {error}")
                if last:
                    break
                await anyio.sleep(0.05)

    def wait(self) -> None:
        """Wait until it has added one more user."""
        self._more.clear()
        if not self._more.wait(START_S):
            raise TimeoutError("No user could be added")

    def end(self) -> None:
        """Stop the thread after one more user."""
        self._enough.set()
        self._thread.join()


def start(here: LocalCluster, voter: int, program: str) -> None:
    """Start a voter, and wait until it takes part."""
    name = f"voter-{voter}"
    command: list[str | Path] = [sys.executable, HERE / program, str(voter)]
    child = Child(name, command, here.directory / "logs" / f"{name}.log", here.environment)
    here.children[name] = child
    child.wait_for_line("The voter runs", START_S)
    print(f"voter {voter} runs {program}")


async def finish(here: LocalCluster) -> list[tuple[int, str, str]]:
    """Have each voter write a snapshot, and return the stored users."""
    async with open_driver(here.config_path, deadline_s=START_S) as driver:
        for voter in here.voter_ids:
            await driver.snapshot_now(voter)
        users: list[tuple[int, str, str]] = json.loads((await driver.query(b"")).body)
        return users


async def raise_level(here: LocalCluster) -> int:
    """What ``trex upgrade raise`` does."""
    async with open_driver(here.config_path) as driver:
        return await driver.raise_level(deadline_s=START_S)


def main(folder: Path) -> None:
    """Start the first version, upgrade each voter under load, and print the result."""
    with LocalCluster(folder, voters=3) as here:
        for voter in here.voter_ids:
            start(here, voter, "users.py")
        writer = Writer(here.config_path)
        try:
            writer.wait()
            for voter in here.voter_ids:
                here.voter(voter).terminate()
                start(here, voter, "users_2.py")
                writer.wait()
            print("feature level", anyio.run(raise_level, here))
        finally:
            writer.end()
        users = anyio.run(finish, here)
        here.stop()
    print(f"{len(writer.added)} users were added, {writer.failed} requests failed")
    print(f"the first is {users[0][1]}, the last is {users[-1][1]}")


if __name__ == "__main__":
    if sys.argv[1:]:
        if Path(sys.argv[1]).exists():
            sys.exit(f"{sys.argv[1]} exists already. Remove it, or name another folder")
        main(Path(sys.argv[1]))
    else:
        with tempfile.TemporaryDirectory() as place:
            main(Path(place))
