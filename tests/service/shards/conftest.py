"""Fixtures: two groups that share the buckets, without and with a third that is new."""

import pytest

from tests.linear.accounts import Accounts
from tests.service.shards.sets import group_set


@pytest.fixture
async def two():
    async with group_set(Accounts, Accounts) as made:
        yield made


@pytest.fixture
async def three():
    async with group_set(Accounts, Accounts, Accounts) as made:
        yield made
