"""The view ``member_health`` agrees with ``condition_of``."""

import pytest

from tests.helpers.member_conditions import EVERY_CONDITION
from tests.listeners.feed import Feed
from tests.listeners.store.reading import opened, run
from trex_paxos.core.metadata.commands import ConfigPut, LevelRaise
from trex_paxos.core.metadata.members.conditions import condition_of


@pytest.mark.parametrize(("level", "ring"), [(2, "default"), (5, "web"), (9, "web")])
def test_the_view_says_why_and_since_when(tmp_path, level, ring):
    feed = Feed(3)
    commands = LevelRaise(level), ConfigPut("ring/web/prefix", "web-"), *EVERY_CONDITION
    with opened(tmp_path) as store:
        store.write(feed.batch([*feed.start(), *map(feed.command, commands)]))
        found = run(store, "SELECT ring, id, why, epoch_ms(since), error FROM member_health")
    members = feed.metadata.members
    assert list(found.rows) == [
        (ring, each.id, *condition_of(members[each.id])) for each in EVERY_CONDITION
    ]
