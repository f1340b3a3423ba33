"""Print the installed versions of all that TRex needs at run time, for the file of tested
versions: ``python -m tests.tooling.versions > deploy/constraints.txt``."""

from __future__ import annotations

import tomllib
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

PROJECT = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
REQUIRED = {each.name: each for each in map(Requirement, PROJECT["dependencies"])}


def installed() -> dict[str, str]:
    """The versions of the dependencies, and of theirs, by name."""
    found, needed = {}, [(each, "") for each in REQUIRED.values()]
    for each, extra in needed:
        if each.marker is None or each.marker.evaluate({"extra": extra}):
            found[canonicalize_name(each.name)] = metadata.version(each.name)
            further = map(Requirement, metadata.requires(each.name) or ())
            needed += [(one, extra) for one in further for extra in each.extras or ("",)]
    return found


if __name__ == "__main__":
    print(
        "# The tested versions, for image and servers. Made by `python -m tests.tooling.versions`."
    )
    for name, version in sorted(installed().items()):
        print(f"{name}=={version}")
