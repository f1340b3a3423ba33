"""A cluster that loses disks, with its operator and its applications.

A voter runs in the test's event loop, unless the test needs a process or the last release. Either
way it has real sockets and files. The operator's commands run in a thread, as typed.
"""

from __future__ import annotations

import re
import shutil
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from inspect import isawaitable
from pathlib import Path
from typing import NamedTuple

import anyio

from tests.e2e.harness import kill_all, run
from tests.helpers.command import Ran
from trex_paxos import connect, open_listener, read_cluster
from trex_paxos.add_ons import service_machine_for
from trex_paxos.cli import __main__ as trex_program
from trex_paxos.client.driver.driver import Driver, open_driver
from trex_paxos.core.request_errors import TrexError
from trex_paxos.core.wire.frames import Identity, decode_catchup
from trex_paxos.core.wire.messages import AskOther, CatchupRequest, Status
from trex_paxos.dashboard.local import Child, LocalCluster
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.net.catchup_client import CatchupLink
from trex_paxos.testing.archive import ArchiveTask
from trex_paxos.testing.group import VoterGroup
from trex_paxos.voters import __main__ as voter_program
from trex_paxos.voters.server.startup import open_voter

SOON_S = 45
"""Less than the time that the test of a mutant has."""
FAR = 1 << 32
"""Only a recovered cluster has higher slots."""
WATCH_S = 4
"""Several election timeouts, and two rounds of a voter's search for a recovery."""
APPLICATION = Path(__file__).with_name("application.py")


class Told(NamedTuple):
    """The exit code of a command, and all its output in one line."""

    code: int
    text: str


async def eventually(look, explain=lambda: "", within_s=SOON_S):
    """The first true result of ``look``, which may be a coroutine function."""
    ends_s = anyio.current_time() + within_s
    while not (found := await result if isawaitable(result := look()) else result):
        assert anyio.current_time() < ends_s, f"still false after {within_s} s. {explain()}"
        await anyio.sleep(0.1)
    return found


class Application:
    """What a process of ``application.py`` has printed."""

    def __init__(self, child: Child) -> None:
        self.child = child

    def _numbers(self, word: str) -> list[int]:
        return [int(each) for each in re.findall(rf"(?m)^{word} (\d+)$", self.child.output)]

    @property
    def slots(self) -> list[int]:
        """Of its acknowledged writes."""
        return self._numbers("written")

    @property
    def tokens(self) -> list[int]:
        return self._numbers("token")

    @property
    def was_reset(self) -> bool:
        return "event Reset" in self.child.output

    async def until(self, look, within_s=SOON_S) -> None:
        await eventually(look, lambda: self.child.output[-2000:], within_s)

    async def says(self, line: str) -> None:
        await self.until(lambda: line in self.child.output)

    async def reads(self, *keys: str) -> None:
        """Wait until its listener has exactly these keys."""
        wanted = [" ".join(sorted(keys))]
        await self.until(lambda: re.findall("reads (.*) at", self.child.output)[-1:] == wanted)

    async def writes(self, above: int = 0) -> None:
        """Wait for a further write, above that slot. No write has ever had a lower slot than an
        earlier one."""
        count = len(self.slots)
        await self.until(lambda: any(slot > above for slot in self.slots[count + 1 :]))
        slots = self.slots
        assert slots == sorted(set(slots))

    async def is_unmoved(self, *keys: str) -> None:
        """Check that it has never used a recovery, and has these keys."""
        await self.reads(*keys)
        assert max(self.slots, default=0) < FAR and not self.was_reset


class Site:
    """The files of one cluster, and what runs on them."""

    def __init__(self, cluster: LocalCluster, stack: AsyncExitStack, service: type | None) -> None:
        self.cluster, self.directory = cluster, cluster.directory
        self.config_path, self.credentials = cluster.config_path, cluster.credentials
        self.config, _ = read_cluster(self.config_path)
        self.ids = cluster.voter_ids
        self.group = VoterGroup(self._open_voter, SOON_S)
        self._stack, self._service = stack, service
        self._files: dict[int, Path] = {}

    # --- voters -----------------------------------------------------------------------------

    def _open_voter(self, voter: int):
        machine = self._service and service_machine_for(self._service)
        return open_voter(self._files[voter], voter, None, machine, _archive=ArchiveTask)

    async def start(self, *voters: int, release=None, file: Path | None = None) -> None:
        """Start voters. With the environment of a ``release``, they are processes."""
        for voter in voters:
            self._files[voter] = file or self.config_path
            if release is None:
                await self.group.start(voter)
            else:
                words = ("trex_paxos.voters", "run", "--id", str(voter))
                self.cluster.start(f"voter-{voter}", *words, extra=release)
        for voter in voters:
            await eventually(partial(self.status, voter), lambda: "A voter does not answer")

    async def kill(self, *voters: int) -> None:
        """End these voters at once."""
        children = (self.cluster.children.get(f"voter-{voter}") for voter in voters)
        kill_all([child for child in children if child is not None])
        if inside := [voter for voter in voters if voter in self.group.running]:
            assert not await self.group.crash(*inside)

    def wipe(self, *voters: int) -> None:
        """Give these stopped voters blank disks."""
        for voter in voters:
            self.cluster.format_voter(voter)

    def copy_disk(self, voter: int, name: str) -> None:
        shutil.copytree(self.directory / f"voter-{voter}", self.directory / name)

    def put_back(self, voter: int, name: str) -> None:
        shutil.rmtree(self.directory / f"voter-{voter}")
        (self.directory / name).rename(self.directory / f"voter-{voter}")

    def given_up(self, voter: int) -> list[Path]:
        """The files in which a voter has saved data that a recovery replaced, the newest last."""
        found = (self.directory / f"voter-{voter}").glob("before-recovery-*.backup")
        return sorted(found, key=lambda path: int(re.search(r"\d+", path.name)[0]))

    def no_revocations(self) -> Path:
        """An empty list of revoked certificates."""
        path = self.directory / "nobody.json"
        path.write_text("[]")
        return path

    def file_with(self, *voters: int) -> Path:
        """Write a cluster file that lists only these voters."""
        tables = re.split(r"(?m)^(?=\[)", self.config_path.read_text())
        others = [f"\nid = {voter}\n" for voter in self.ids if voter not in voters]
        path = self.directory / "short.toml"
        path.write_text("".join(each for each in tables if not any(id_ in each for id_ in others)))
        return path

    # --- what the voters show ---------------------------------------------------------------

    async def status(self, voter: int) -> Status | None:
        place = self.config.voter(voter)
        with suppress(TrexError):
            driver = Driver(self.config, self.credentials())
            return await driver.status_at(place.host, place.client_port, 5)
        return None

    async def until_all(self, voters, holds) -> None:
        """Wait until ``holds`` is true for the status of each of these voters."""
        found = {}

        async def look():
            found.update({voter: await self.status(voter) for voter in voters})
            return all(each and holds(each) for each in found.values())

        def explain():
            return {voter: each and (each.role, each.fixed) for voter, each in found.items()}

        await eventually(look, explain)

    async def are_dormant(self, *voters: int) -> None:
        await self.until_all(voters, lambda each: each.role == "dormant")

    async def are_old(self, *voters: int) -> None:
        """Wait until these voters show data of the cluster that was never recovered."""
        await self.until_all(voters, lambda each: 0 < each.fixed < FAR)

    async def follow(self, *voters: int, slot: int = FAR) -> None:
        """Wait until these voters have committed ``slot``."""
        await self.until_all(voters, lambda each: each.fixed >= slot)

    async def have_no_leader(self, *voters: int) -> None:
        await self.until_all(voters, lambda each: not each.leader)

    async def watch(self, voter: int, seconds: int = WATCH_S) -> None:
        """Let a voter run for so long, before a test checks that it has *not* done something."""
        until_s = (await eventually(partial(self.status, voter))).uptime_s + seconds
        await self.until_all([voter], lambda each: each.uptime_s >= until_s)

    async def turns_away(self, voter: int, name: str) -> bool:
        """Whether a voter's archive refuses the log to the holder of these credentials."""
        place, cluster_id = self.config.voter(voter), self.config.cluster_id_bytes
        held = Credentials(self.credentials(name), cluster_id)

        async def ask():
            with suppress(OSError):  # the archive is still starting
                places = [(place.host, place.archive_port)]
                link = await CatchupLink.open(places, held, Identity(cluster_id), lambda _: "")
                try:
                    return decode_catchup((await link.ask(CatchupRequest(name, 1), SOON_S)).body)
                finally:
                    link.abort()
            return None

        return isinstance(await eventually(ask), AskOther)

    # --- the operator -----------------------------------------------------------------------

    async def _run(self, program, words) -> Told:
        ran = await anyio.to_thread.run_sync(partial(Ran, *map(str, words), app=program.app))
        return Told(ran.code, " ".join(f"{ran.out} {ran.err}".split()))

    async def trex(self, *words: object, release=None) -> Told:
        if release is None:
            return await self._run(trex_program, words)
        program = partial(run, self.cluster, "trex_paxos.dashboard.cli", *words, extra=release)
        return Told(*await anyio.to_thread.run_sync(program))

    async def trex_voter(self, *words: object) -> Told:
        return await self._run(voter_program, words)

    async def do(self, *words: object) -> str:
        """Run a command of ``trex`` that must succeed."""
        told = await self.trex(*words)
        assert told.code == 0, told.text
        return told.text

    async def status_says(self, words: str) -> None:
        """Wait until `trex status` prints these words."""
        texts = []

        async def says():
            texts.append((await self.trex("status")).text)
            return words in texts[-1]

        await eventually(says, lambda: texts[-1].partition("Writes")[2])

    async def try_recover(self, voter: int, *options: object) -> Told:
        return await self.trex_voter("recover", "--id", voter, "--accept-loss", *options)

    async def recover(self, voter: int, *options: object) -> int:
        """Prepare a recovery. Returns its slot."""
        told = await self.try_recover(voter, *options)
        assert told.code == 0, told.text
        files = (self.directory / f"voter-{voter}" / "snapshots").iterdir()
        return max(int(found[0]) for each in files if (found := re.search(r"\d+", each.name)))

    async def recover_is_refused(self, why: str, voter: int, *options: object) -> None:
        told = await self.try_recover(voter, *options)
        assert told.code == 1 and re.search(why, told.text), told

    def adding(self, *voters: int) -> list[str]:
        """The words of the command that adds these voters."""
        return ["voters", "add", *map(self.cluster.client_address, voters), f"--deadline={SOON_S}"]

    async def add(self, *voters: int, options=()) -> str:
        return await self.do(*self.adding(*voters), *options)

    async def add_is_refused(self, why: str, *voters: int, options=()) -> None:
        told = await self.trex(*self.adding(*voters), *options)
        assert told.code == 1 and re.search(why, told.text), told

    async def salvage(self, voter: int) -> Path:
        out = self.directory / f"salvage-{voter}"
        told = await self.trex_voter("salvage", "--id", voter, "--out", out)
        assert told.code == 0, told.text
        return out

    # --- data -------------------------------------------------------------------------------

    def connect(self):
        return connect(self.config_path, deadline_s=SOON_S)

    async def put(self, key: str) -> int:
        """Write a key below ``k/`` with a new client. Returns its slot."""
        async with self.connect() as client:
            return (await client.put(f"k/{key}", "1")).slot

    async def keys(self) -> list[str]:
        """The keys below ``k/``, as a new client reads them."""
        async with self.connect() as client:
            return [each.key.removeprefix("k/") for each in await client.list("k/")]

    async def is_revoked(self, name: str) -> bool:
        """Whether the working cluster turns these credentials away."""
        words = ("config", "put", "probe", "1", "--credentials", self.credentials(name))
        told = await self.trex(*words, "--deadline", SOON_S)
        assert told.code == 0 or "revoked" in told.text, told
        return told.code != 0

    async def form(self, release=None) -> None:
        """Start all voters, and give each the key "kept"."""
        await self.start(*self.ids, release=release)
        await self.follow(*self.ids, slot=await self.put("kept"))

    async def stop_level(self, *voters: int) -> None:
        """Kill these voters, or all, when none has more data than another."""
        voters = voters or self.ids

        async def are_level():
            found = [await self.status(voter) for voter in voters]
            return all(found) and len({n for s in found for n in (s.fixed, s.last_accepted)}) == 1

        await eventually(are_level)
        await self.kill(*voters)

    async def go_on_with(self, voter: int, *options: object) -> int:
        """The whole procedure, when all voters are stopped and all other disks are lost."""
        others = [each for each in self.ids if each != voter]
        self.wipe(*others)
        slot = await self.recover(voter, *options)
        await self.start(*self.ids)
        await self.add(*others or [voter], options=["--go-back"] if "--go-back" in options else ())
        return slot

    # --- applications, which stay open until the end ------------------------------------------

    async def application(self, release, *words: str, name: str = "app") -> Application:
        command = [sys.executable, "-P", APPLICATION, name, *words]
        log = self.directory / "logs" / f"{name}.log"
        child = Child(name, command, log, self.cluster.environment | release)
        self.cluster.children[name] = child
        await (started := Application(child)).says("started")
        return started

    async def keep(self, block):
        return await self._stack.enter_async_context(block)

    async def client(self):
        return await self.keep(self.connect())

    async def driver(self):
        return await self.keep(open_driver(self.config_path, deadline_s=SOON_S))

    async def listener(self, name: str = "here", **options):
        return await self.keep(open_listener(self.config_path, name=name, **options))


@asynccontextmanager
async def open_site(
    folder: Path, monkeypatch, voters: int = 3, stream: str = "unicast", service: type | None = None
) -> AsyncIterator[Site]:
    """A formatted cluster, of which nothing runs yet. The test moves into its folder."""
    with LocalCluster(folder, voters, journal={"segment_bytes": 1 << 20}) as cluster:
        text = cluster.config_path.read_text()
        cluster.config_path.write_text(text.replace("[stream]\n", f'[stream]\nmode = "{stream}"\n'))
        monkeypatch.chdir(folder)
        monkeypatch.setenv("TREX_CONFIG", str(cluster.config_path))
        monkeypatch.setenv("TREX_DEADLINE", str(SOON_S))
        monkeypatch.delenv("TREX_CREDENTIALS", raising=False)
        site = Site(cluster, stack := AsyncExitStack(), service)
        try:
            async with stack:
                yield site
        finally:
            with anyio.CancelScope(shield=True):
                failures = await site.group.crash()
        assert not failures
