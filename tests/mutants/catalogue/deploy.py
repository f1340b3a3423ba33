"""Mutants of the installer."""

from tests.mutants.tree import one

INSTALLER = "deploy/install/install.py"

MUTANTS = (
    one(
        "deploy-mode-is-reset",
        "a file that the installer replaces keeps its mode",
        INSTALLER,
        "shutil.copystat(path, draft)",
        "draft.chmod(mode)",
        "deploy/test_installer.py::test_etc_environment_keeps_its_mode_and_owner",
    ),
    one(
        "deploy-unit-is-unmasked",
        "the installer leaves a masked unit alone",
        INSTALLER,
        "if not is_masked(unit.name):",
        "if True:",
        "deploy/test_installer.py::test_a_masked_unit_stays_masked_and_is_not_stopped",
    ),
)
