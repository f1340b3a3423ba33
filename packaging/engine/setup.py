"""The packages that the engine needs, from the folders of the whole project.

The package has the same name as the full TRex package. If an index has both, pip chooses the full
one, so pin the version that ends in ``.dev0+engine``.
"""

import shutil
from pathlib import Path
from runpy import run_path

from setuptools import find_packages, setup
from setuptools.command.sdist import sdist

ROOT = "" if Path("PKG-INFO").exists() else "../../"  # a source archive has its own copies
SOURCE = f"{ROOT}src/trex_paxos"
PARTS = {
    "core": f"{ROOT}trex_core",
    "engine": f"{SOURCE}/engine",
    "runtime": f"{SOURCE}/runtime",
    "testing": f"{SOURCE}/testing",
}

packages = ["trex_paxos"]
package_dir = {"trex_paxos": SOURCE}
for part, folder in PARTS.items():
    name = f"trex_paxos.{part}"
    packages += [name, *(f"{name}.{each}" for each in find_packages(folder))]
    package_dir[name] = folder


class SdistWithSources(sdist):
    """Copies the sources into the archive, from which ``python -m build`` makes the wheel."""

    def make_release_tree(self, base_dir: str, files: list[str]) -> None:
        """Fill ``base_dir``. Setuptools would put a file from above this folder outside it."""
        super().make_release_tree(base_dir, [each for each in files if not each.startswith("..")])
        if ROOT:
            modules = self.get_finalized_command("build_py").get_source_files()
            for file in (*modules, f"{SOURCE}/py.typed"):
                copy = Path(base_dir, Path(file).relative_to(ROOT))
                copy.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(file, copy)


# The version must differ from the whole package's, or pip would not replace this one by that. As a
# pre-release it ranks lower, so `pip install -U` never replaces the whole by this one.
version = run_path(f"{SOURCE}/version.py")["VERSION"] + ".dev0+engine"
setup(
    version=version,
    packages=packages,
    package_dir=package_dir,
    cmdclass={"sdist": SdistWithSources},
)
