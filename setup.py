"""Where the packages and the files of ``deploy/`` are. Everything else is in pyproject.toml.

In a checkout, the parts of ``src/trex_paxos`` are symbolic links to the folders at the top. A ZIP
file has no links, and neither has a clone on Windows. There, the parts are taken from the folders
themselves: else the build would succeed without them.
"""

import shutil
import sys
from pathlib import Path

from setuptools import find_packages, setup
from setuptools.command.build_py import build_py

PARTS = {
    "core": "trex_core",
    "voters": "voters",
    "listeners": "listeners",
    "dashboard": "dashboard",
    "node": "add_ons/node",
    "partitions": "add_ons/partitions",
    "service": "add_ons/service",
    "etcd": "add_ons/etcd",
}
PRIVATE = ("cluster", "authority", "credentials", "keys.toml", "*.backup", "*.key", "*.pem")
"""What a user may have made in ``deploy/``, and no package may carry. MANIFEST.in has the same."""

packages = find_packages("src")
package_dir = {"": "src"}
for part, folder in PARTS.items():
    name = f"trex_paxos.{part}"
    if name in packages:
        continue  # the link works. Type checkers follow it, which they cannot do with a mapping
    if not Path(folder, "__init__.py").is_file():
        sys.exit(
            f"TRex cannot be built, because its folder {folder}/ is missing. "
            "Clone or unpack the whole repository, and install from there."
        )
    packages += [name, *(f"{name}.{each}" for each in find_packages(folder))]
    package_dir[name] = folder


class BuildWithDeployFiles(build_py):
    """Also copies ``deploy/`` into the package, for ``trex deploy-files``."""

    def run(self) -> None:
        """Build the package. An editable install reads the files in the checkout."""
        # An earlier build leaves modules that have moved since, and they would hide the new ones.
        shutil.rmtree(Path(self.build_lib, "trex_paxos"), ignore_errors=True)
        super().run()
        if not self.editable_mode:
            target = Path(self.build_lib, "trex_paxos", "deploy")
            left_out = shutil.ignore_patterns(*PRIVATE, "__pycache__")
            shutil.copytree("deploy", target, ignore=left_out)


setup(packages=packages, package_dir=package_dir, cmdclass={"build_py": BuildWithDeployFiles})
