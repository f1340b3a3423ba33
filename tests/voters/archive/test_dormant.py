"""The archive of a dormant voter, while an admin is adding voters."""

from tests.voters.archive.scenes import scene
from trex_paxos.voters.net.archive_channel import ArchiveSettings


async def test_the_archive_of_a_dormant_voter_says_so(tmp_path):
    async with scene(tmp_path) as stage:
        invited = await stage.follower("voter-2")
        assert not (await invited.entries(1)).is_dormant
        stage.server.take(ArchiveSettings((), only=(2,)))
        assert (await invited.entries(1)).is_dormant
