"""The fixtures of the recoveries."""

import pytest

from tests.e2e.recovery.site import open_site
from tests.helpers.releases import VERSIONS, check_out, environment_of


@pytest.fixture(scope="session")
def old(tmp_path_factory):
    """The environment of 0.14.0, the last release that knows nothing of recoveries."""
    checkout = check_out(VERSIONS["0.14.0"], tmp_path_factory.mktemp("old"))
    return environment_of(checkout) | {"PYTHONDONTWRITEBYTECODE": ""}


@pytest.fixture
def release(request):
    """The environment of the release that the test's parameter names: "old" or "new"."""
    return request.getfixturevalue("old") if request.param == "old" else {}


@pytest.fixture
async def site(request, tmp_path, monkeypatch):
    """Three voters with a stream by unicast, unless the test's parameter has other options."""
    async with open_site(tmp_path, monkeypatch, **getattr(request, "param", {})) as opened:
        yield opened
