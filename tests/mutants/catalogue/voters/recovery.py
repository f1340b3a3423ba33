# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the files in ``voters/recovery/``."""

from tests.mutants.tree import one

RESTORE = "voters/recovery/restore.py"
SALVAGE = "voters/recovery/salvage.py"

MUTANTS = (
    one(
        "chain-does-not-name-the-data",
        "voters that begin with different data have different chains",
        RESTORE,
        "    yield from encode_seed(capture(snapshot_digest(data)).encode(), tail)\n",
        "    yield from encode_seed(capture(chain_start(cluster.cluster_id_bytes)).encode(), tail)\n",
        "voters/recovery/test_salvage.py::test_the_chain_is_made_of_the_cluster_the_slot_and_the_data",
    ),
    one(
        "running-voter-is-salvaged",
        "only a stopped voter is salvaged: one that runs goes on accepting",
        SALVAGE,
        "                fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)\n",
        "                fcntl.flock(fd, fcntl.LOCK_UN)\n",
        "voters/recovery/test_salvage.py::test_a_running_voter_is_refused",
    ),
)
