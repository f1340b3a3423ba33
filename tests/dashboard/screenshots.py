"""The screenshots in README and docs: SVG screens of live, recorded or staged clusters.

``just screenshots`` regenerates them in ``docs/screenshots``.
"""

import os
import re
import tempfile
import time
from pathlib import Path

import anyio

from tests.dashboard.record import START_S, Stage, lagging
from tests.dashboard.services import SICK, dashboard, services
from trex_paxos import connect, read_cluster
from trex_paxos.dashboard.app import DashApp
from trex_paxos.dashboard.feed import open_feed
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.dashboard.recording import Recording
from trex_paxos.dashboard.replay import open_replay
from trex_paxos.dashboard.state.judgement import verdict

HERE = Path(__file__).parent
PLACE = HERE.parent.parent / "docs" / "screenshots"
SCREENS = (
    ("members-nodes", "nodes", 15_000, (120, 26), ("3",)),
    ("keys", "applications", 10_500, (80, 24), ("6", "down", "right", *["down"] * 3)),
    ("keys-filter", "applications", 10_500, (80, 24), ("6", "slash", *"time", "enter")),
    ("service", "shards", 8_500, (80, 24), ("7",)),
)
"""(name, recording, milliseconds into it, size, keys pressed)"""
LIVE_S = 100
"""The timeline has a column for each second, and should be full."""


def save(app: DashApp, name: str) -> None:
    """Write the screen without Rich's web fonts, which would be loaded from another host."""
    assert app.failure is None, app.failure
    picture = re.sub(
        r"@font-face \{.*?\}\s*", "", app.export_screenshot(title="trex-dash"), flags=re.DOTALL
    )
    (PLACE / f"{name}.svg").write_text(picture)
    print(PLACE / f"{name}.svg")


async def settle(app: DashApp, pilot) -> None:
    for _ in range(20):  # an answer, a ring: worked out beside
        await pilot.pause(0.05)
    app.fold()
    await pilot.pause()


async def replayed(
    name: str, recording: Path, at_ms: int, size: tuple[int, int], keys: tuple[str, ...]
) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        app = DashApp(lambda: open_replay(recording, directory=Path(scratch), speed=0, at_ms=at_ms))
        async with app.run_test(size=size) as pilot:
            with anyio.fail_after(60):
                while not app.view.voters or app.view.followed is None:
                    await pilot.pause()
            app.fold()
            await pilot.press(*keys)
            await settle(app, pilot)
            save(app, name)


async def change_leader(stage: Stage) -> None:
    """Fill the timeline. In its middle the leader is killed, and later it returns as a follower."""
    await anyio.sleep(LIVE_S / 2)
    killed = await stage.leader()
    stage.cluster.voter(killed).kill()
    await anyio.sleep(LIVE_S / 6)
    stage.cluster.start_voter(killed)
    await stage.caught_up(killed)
    await anyio.sleep(LIVE_S / 3)


async def live() -> None:
    """Five voters under light load that change their leader, and six members in three zones."""
    with (
        tempfile.TemporaryDirectory(prefix="trex-record-") as folder,
        LocalCluster(Path(folder), name="harbour") as cluster,
    ):
        cluster.start_voters()
        config, _ = read_cluster(cluster.config_path)
        admin = cluster.credentials()
        app = DashApp(
            lambda: open_feed(config, admin, name="dash", directory=Path(folder) / "dash")
        )
        async with (
            connect(config, admin, deadline_s=START_S) as client,
            anyio.create_task_group() as tasks,
        ):
            await client.put("ring/tokens_per_weight", "4")
            stage = Stage(cluster, client)
            tasks.start_soon(stage.writing)
            async with app.run_test(size=(120, 36)) as pilot:
                for number, zone in enumerate("abcabc", 1):
                    await client.join(
                        f"server-{number}", zone=zone, address=f"10.0.0.{number}:9000"
                    )
                await change_leader(stage)
                await settle(app, pilot)
                found = verdict(app.view)
                assert found.state == "healthy", f"use an idle machine: {found.words}"
                save(app, "overview")
                await pilot.press("3")
                await settle(app, pilot)
                save(app, "members")
            tasks.cancel_scope.cancel()


async def rings() -> None:
    """A staged fleet of twelve services, one of them sick."""
    async with dashboard(services(12, *SICK), (120, 46)) as (stage, pilot):
        await settle(stage.app, pilot)
        save(stage.app, "rings")


async def listeners() -> None:
    """The tab names the listeners' version, so a kept recording would show an old one."""
    with tempfile.TemporaryDirectory(prefix="trex-record-") as folder:
        recording = Path(folder, "lagging.trexrec")
        await lagging(recording)
        silent_ms = Recording(recording).duration_ms - 7_000  # 2 s before the listener goes on
        await replayed("listeners", recording, silent_ms, (100, 24), ("2",))


async def main() -> None:
    await rings()
    for name, run, *how in SCREENS:
        await replayed(name, HERE / "recordings" / f"{run}.trexrec.gz", *how)
    await listeners()
    await live()


if __name__ == "__main__":
    os.environ["TZ"] = "UTC"
    os.environ["XDG_STATE_HOME"] = tempfile.mkdtemp()
    time.tzset()
    anyio.run(main)
