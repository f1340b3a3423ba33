"""The fixtures of the manual's stories."""

import pytest

from tests.machines.sites import Sites


@pytest.fixture
def sites(tmp_path, tmp_path_factory, request):
    own = tmp_path_factory.getbasetemp()
    is_worker = hasattr(request.config, "workerinput")  # their folders are in that of the run
    return Sites(own.parent if is_worker else own, tmp_path)
