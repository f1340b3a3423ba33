"""``trex upgrade``: the feature level of each node, and the advice that it prints."""

import anyio
import anyio.from_thread
import pytest
from msgspec.structs import replace

from tests.helpers.command import Ran, patient
from tests.helpers.credentials import folder
from tests.voters.fake_gateway import FakeCluster
from trex_paxos.core.wire.frames import encode_body
from trex_paxos.core.wire.messages import (
    Answer,
    LevelQuery,
    LevelRequest,
    Levels,
    ListenerLevel,
    Refusal,
    RefusalReason,
)


class Upgraded(FakeCluster):
    """Voters that know the feature levels ``known``, in a cluster at ``level``."""

    level = 1
    why = ""
    """Why the leader refuses to raise it."""

    def __init__(self):
        super().__init__(3)
        self.known = {1: 2, 2: 2, 3: 2}
        self.listeners = (ListenerLevel("here", 2, "0.2", 5),)
        self.service_level, self.service_known = 0, dict.fromkeys(self.known, 0)

    def status(self, voter, number):
        return replace(
            super().status(voter, number),
            level=self.level,
            level_known=self.known[voter],
            service_level=self.service_level,
            service_level_known=self.service_known[voter],
        )

    def _answer(self, voter, request):
        match request:
            case LevelQuery(id=number):
                seen = Levels(self.level, len(self.listeners), self.listeners)
                return Answer(number, self.slot, encode_body(seen))
            case LevelRequest(id=number) if self.why:
                return Refusal(number, RefusalReason.MALFORMED, self.leader, self.why)
            case LevelRequest(id=number, level=level, service=service):
                self.level = level
                if service:
                    self.service_level = max(self.service_known.values())
                return Answer(number, self.slot, encode_body(level))
        return super()._answer(voter, request)


@pytest.fixture
def fake(tmp_path, monkeypatch):
    async def made():
        return Upgraded()

    with anyio.from_thread.start_blocking_portal() as portal:
        cluster = portal.call(made)
        with portal.wrap_async_context_manager(cluster):
            cluster.vote(1, 2, 3)
            cluster.stopped = lambda voter: portal.call(cluster.stop, voter)
            (tmp_path / "cluster.toml").write_text(cluster.text)
            monkeypatch.setenv("TREX_CONFIG", str(tmp_path / "cluster.toml"))
            monkeypatch.setenv("TREX_CREDENTIALS", str(folder(cluster.config)))
            yield cluster


@pytest.mark.usefixtures("fake")
def test_it_is_raised_once_all_know_the_level():
    assert "All voters know feature level 2. To use it, see `trex upgrade`." in Ran("status").out
    ran = Ran("upgrade")
    assert "listener  here" in ran.out and "To use it: `trex upgrade raise`." in ran.out
    assert Ran("upgrade", "raise").out == "The cluster is at feature level 2\n"
    assert "There is nothing to do." in Ran("upgrade").out
    assert "feature level" not in Ran("status").out
    assert Ran("upgrade", "raise", "2", "--json").rows == [{"level": 2}]
    assert Ran("upgrade", "--json").rows[0] == {
        "kind": "cluster", "name": "fake", "level_known": 2, "version": None, "level": 2,
    }  # fmt: skip


def test_who_is_too_old_or_silent_comes_first(fake):
    fake.known[2] = 0
    fake.listeners = (ListenerLevel("there", 1, "0.1", 5), *fake.listeners)
    fake.stopped(3)
    first = "First upgrade voter 2, start voter 3, upgrade listener there. Then"
    ran = patient("upgrade", until=lambda ran: first in " ".join(ran.out.split()))
    assert first in " ".join(ran.out.split())
    assert "feature level" not in Ran("status").out
    fake.why = "Voter 2 runs an older version"
    ran = Ran("upgrade", "raise")
    assert (ran.code, ran.err) == (1, "trex: Voter 2 runs an older version\n")


def test_the_level_of_a_service_is_shown_and_raised_beside_it(fake):
    fake.level, fake.service_level, fake.service_known = 2, 1, {1: 1, 2: 3, 3: 3}
    fake.listeners += (ListenerLevel("web-7", 2, "0.2", 5, 2), ListenerLevel("b", 2, "0.2", 5, 3))
    out = Ran("upgrade", "status").out
    assert "knows level 3. First upgrade voter 1, upgrade listener web-7. Then" in out
    assert "nothing to do" not in out and "of the service" not in Ran("status").out
    rows = Ran("upgrade", "--json").rows
    assert [row["service_level_known"] for row in rows] == [3, 1, 3, 3, None, 2, 3]
    assert {(row["level"], row["service_level"]) for row in rows} == {(2, 1)}
    fake.service_known[1], fake.listeners = 3, fake.listeners[:1]
    assert "read replicas know level 3. To use it: `trex upgrade raise`" in Ran("upgrade").out
    assert "All voters know level 3 of the service." in Ran("status").out
    assert Ran("upgrade", "raise", "2", "--json").rows == [{"level": 2, "service_level": 1}]
    ran = Ran("upgrade", "raise")
    assert ran.out == "The cluster is at feature level 2, and its service at level 3\n"
    assert "nothing to do.\nThe service is at level 3, the highest" in Ran("upgrade").out
