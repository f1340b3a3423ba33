"""Mutants of backups by etcd's clients, and of the history that comes back after a start."""

from tests.mutants.tree import one

BACKUP = "add_ons/etcd/api/backup.py"
STREAMS = "add_ons/etcd/watch/streams.py"
SEED = "trex_core/seed_format.py"
ADMINS = "add_ons/etcd/test_backup.py::test_both_the_caller_and_the_endpoint_must_be_admins"
WAITS = "add_ons/etcd/test_refill.py::test_it_serves_the_present_while_old_revisions_wait"

MUTANTS = (
    one(
        "etcd-backup-for-any-caller",
        "only a caller that may take snapshots gets a backup",
        BACKUP,
        "        raise denied()\n",
        "        pass\n",
        ADMINS,
    ),
    one(
        "etcd-backup-at-any-endpoint",
        "a backup needs write credentials that may take snapshots",
        BACKUP,
        " or why_denied(grant_held_by(driver), request, what_changes)",
        "",
        ADMINS,
    ),
    one(
        "etcd-backup-of-a-damaged-snapshot",
        "a damaged snapshot never gets etcd's checksum",
        SEED,
        "if self._held != end_block(self._digest.digest()):",
        "if False:",
        "core/test_seed.py::test_a_snapshot_that_arrives_damaged_gets_no_checksum",
    ),
    one(
        "etcd-backup-checksum-unread",
        "a file of etcdctl with a wrong checksum is refused",
        SEED,
        ".digest() != data[-SHA256_BYTES:]:",
        ".digest() == b'':",
        "core/test_seed.py::test_a_file_of_etcdctl_that_is_changed_or_cut_is_refused",
    ),
    one(
        "etcd-refill-progress-too-early",
        "no progress is told while a watcher waits for old revisions",
        STREAMS,
        "self.behind.items or self._early.items",
        "self.behind.items",
        WAITS,
    ),
    one(
        "etcd-refill-claims-dropped-revisions",
        "a refilled history begins after the revisions that had no room",
        "add_ons/etcd/store/refill.py",
        "            self._after = dropped.revision\n",
        "",
        "add_ons/etcd/test_refill.py::test_it_has_what_an_endpoint_has_that_never_stopped[20]",
    ),
)
