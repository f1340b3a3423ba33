"""The fixtures of the tests of the operator's tools."""

from tests.dashboard.conftest import pilots_wait_until_settled, voters_are_given_time

__all__ = ["pilots_wait_until_settled", "voters_are_given_time"]
