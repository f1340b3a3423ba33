"""Upgrade three voters from ``users.py`` to ``users_2.py``, one by one, while a client adds users.

``python upgrade.py FOLDER`` keeps the cluster's files in a new folder.
"""

import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from users import Users

from trex_paxos import connect_service_blocking, open_driver_blocking
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters import BlockingDriver, Rejected

DEADLINE_S = 60


def start(here: LocalCluster, voter: int, module: str) -> None:
    """Start a voter as ``trex-voter run`` does, and wait until it takes part."""
    words = ("trex_paxos.voters", "run", "--id", str(voter), "--service", f"{module}:Users")
    child = here.start(f"voter-{voter}", *words, extra={"PYTHONPATH": str(Path(__file__).parent)})
    child.wait_for_line("voter.ready", DEADLINE_S)
    print(f"voter {voter} runs {module}.py")


def add_users(users: Users, enough: threading.Event) -> int:
    """Add users until told to stop, and then one more. Returns how many."""
    count, is_last = 0, False
    while not is_last:
        count, is_last = count + 1, enough.wait(0.05)
        users.add(f"User-{count}@example.org", "A user")
    return count


def raise_level(driver: BlockingDriver) -> None:
    """Do what ``trex upgrade raise`` does. The leader refuses that until it has heard from the
    voter that was started last."""
    until_s = time.monotonic() + DEADLINE_S
    while True:
        try:
            driver.raise_level()
            return
        except Rejected:
            if time.monotonic() >= until_s:
                raise
            time.sleep(0.1)


def main(here: LocalCluster) -> None:
    """Start the first version, upgrade each voter under load, and print the result."""
    for voter in here.voter_ids:
        start(here, voter, "users")
    enough = threading.Event()
    with (
        connect_service_blocking(Users, here.config_path, deadline_s=DEADLINE_S) as users,
        open_driver_blocking(here.config_path, deadline_s=DEADLINE_S) as driver,
        ThreadPoolExecutor() as pool,
    ):
        users.add("First@example.org", "A user")
        adding = pool.submit(add_users, users, enough)
        try:
            for voter in here.voter_ids:
                here.voter(voter).terminate()
                start(here, voter, "users_2")
            raise_level(driver)
        finally:
            enough.set()
        print(f"{1 + adding.result()} users were added, and no request failed")
        first, *_, last = users.emails()
        print(f"the first is {first}, the last is {last}")


if __name__ == "__main__":
    if sys.argv[1:] and Path(sys.argv[1]).exists():
        sys.exit(f"{sys.argv[1]} exists already. Remove it, or name another folder")
    with (
        tempfile.TemporaryDirectory() as place,
        LocalCluster(Path(sys.argv[1] if sys.argv[1:] else place), voters=3) as cluster,
    ):
        main(cluster)
