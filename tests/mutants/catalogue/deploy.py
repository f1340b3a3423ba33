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
    one(
        "deploy-checks-named-agents",
        "an upgrade checks every enabled agent",
        INSTALLER,
        "for agent in AGENTS:",
        "for agent in set(AGENTS) & set(units):",
        "deploy/test_installer.py::test_an_enabled_agent_that_the_new_version_rejects_stops_the_upgrade",
    ),
    one(
        "deploy-recovery-waits",
        "an agent's settings do not hold up a recovery",
        INSTALLER,
        "(is_repeated or is_recovery)",
        "is_repeated",
        "deploy/test_installer.py::test_only_an_upgrade_checks_the_agents",
    ),
)
