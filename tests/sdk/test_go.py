"""What only the package for Go has."""

from __future__ import annotations

from tests.helpers.readme import run_block
from tests.sdk.drivers import GO_VARIABLES, SDK, need


def test_the_packages_own_tests_pass():
    need("go", "gcc")
    run_block("go test -race", SDK / "go", **GO_VARIABLES)
