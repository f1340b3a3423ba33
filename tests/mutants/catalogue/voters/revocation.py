"""Mutants of revocation in a cluster with a ``Machine`` of the user's."""

from tests.mutants.tree import one

FILE = "voters/server/admin/revocations.py"
CHECKS = "voters/server/checks.py"
ACCESS = "trex_core/access/roles.py"
COMMAND = "dashboard/cli/commands/revoke.py"
HEALTH = "dashboard/health/revoked.py"

MUTANTS = (
    one(
        "revocation-is-not-stored",
        "a revocation outlasts a restart",
        FILE,
        "            write_whole(self._path, [revoked_text(joined).encode()])\n",
        "            pass\n",
        "dashboard/admin/test_revocation.py::test_a_revocation_is_in_force_at_once_and_after_a_restart",
    ),
    one(
        "damaged-revocations-count-as-none",
        "a voter does not start without its list",
        FILE,
        "    except FileNotFoundError:\n",
        "    except (FileNotFoundError, ConfigError):\n",
        "dashboard/admin/test_revocation.py::test_a_revocation_is_in_force_at_once_and_after_a_restart",
    ),
    one(
        "revocation-is-confirmed-before-it-holds",
        "a confirmed revocation is in force",
        CHECKS,
        "            self._enforce(self._file.serials)\n            return",
        "            return",
        "dashboard/admin/test_revocation.py::test_a_revocation_is_in_force_at_once_and_after_a_restart",
    ),
    one(
        "unstored-revocation-is-confirmed",
        "a voter confirms only what is on its disk",
        FILE,
        "            return why\n",
        '            return ""\n',
        "dashboard/admin/test_revocation.py::test_a_voter_that_cannot_store_it_is_named_by_the_command_and_the_doctor",
    ),
    one(
        "revocations-are-not-passed-on",
        "a voter passes a new revocation to the others",
        FILE,
        "        self._peers.share_revoked(joined)\n",
        "",
        "dashboard/admin/test_revocation.py::test_a_voter_that_is_down_is_named_and_learns_from_the_others",
    ),
    one(
        "stored-revocations-are-not-passed-on",
        "a voter passes on the list that it started with",
        FILE,
        "            peers.share_revoked(self.serials)\n",
        "            pass\n",
        "dashboard/admin/test_revocation.py::test_a_voter_that_is_down_is_named_and_learns_from_the_others",
    ),
    one(
        "revocations-have-no-limit",
        "the list fits into a greeting",
        FILE,
        "max(REVOKED_MAX, len(self.serials))",
        "1 << 30",
        "dashboard/admin/test_revocation.py::test_only_an_admin_revokes_and_only_serials_within_the_limit",
    ),
    one(
        "anybody-revokes",
        "only an admin revokes",
        ACCESS,
        "_ADMINS if request.serials else _READERS",
        "_READERS",
        "core/test_access.py::test_each_role_may_what_it_may",
    ),
    one(
        "unconfirmed-revocation-succeeds",
        "the command succeeds only when every voter has confirmed",
        COMMAND,
        "    if missing:\n",
        "    if len(missing) == len(found):\n",
        "dashboard/admin/test_revocation.py::test_a_voter_that_is_down_is_named_and_learns_from_the_others",
    ),
    one(
        "doctor-misses-a-short-list",
        "the doctor names a voter that lacks a revocation",
        HEALTH,
        " and each != revoked\n",
        " and each > revoked\n",
        "dashboard/admin/test_revocation.py::test_a_voter_that_cannot_store_it_is_named_by_the_command_and_the_doctor",
    ),
)
