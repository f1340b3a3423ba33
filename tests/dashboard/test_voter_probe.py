"""The live feed asks the voters directly if the one that feeds it is cut off from the others."""

import re

import pytest

from tests.helpers.waiting import until_async
from trex_paxos import read_cluster
from trex_paxos.dashboard.feed import open_feed
from trex_paxos.health.evidence.heard import Answered, Tipped
from trex_paxos.testing import open_cluster


@pytest.mark.full
async def test_only_the_voters_of_the_majority_answer(tmp_path):
    async with open_cluster(3) as cluster:
        config, _ = read_cluster(cluster.config_path)
        admin, events = cluster.credentials("admin"), []
        async with open_feed(config, admin, name="dash", directory=tmp_path) as feed:

            def taken(kind):
                events.extend(feed.take())
                return [each for each in events if isinstance(each, kind)]

            await until_async(lambda: any(each.tip.leading for each in taken(Tipped)))
            feeding = int(re.search(r"through voter (\d)", feed.listener.status.stream)[1])
            await cluster.cut_off(feeding)
            # The cut leaves the archives connected, and they would pass the other voters on.
            archive = cluster._group.running[feeding]._periodic.archive
            archive.use_archives({})
            archive.use_archives = lambda _: None
            feed.take()
            events.clear()
            others = set(config.voter_ids) - {feeding}
            await until_async(lambda: {each.voter for each in taken(Answered)} >= others)
            assert feeding not in {each.voter for each in taken(Answered)}
