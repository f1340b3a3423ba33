"""The last release, for the tests in which its processes run beside a fleet."""

import pytest

from tests.helpers.releases import LAST, check_out, environment_of


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return environment_of(check_out(LAST, tmp_path_factory.mktemp("release")))
