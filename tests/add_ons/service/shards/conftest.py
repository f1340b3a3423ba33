"""Fixtures: two groups that share the buckets, without and with a third that is new."""

import pytest

from tests.add_ons.service.shards.sets import group_set
from tests.linear.accounts import Accounts


@pytest.fixture
async def two():
    async with group_set(Accounts, Accounts) as made:
        yield made


@pytest.fixture
async def three():
    async with group_set(Accounts, Accounts, Accounts) as made:
        yield made
