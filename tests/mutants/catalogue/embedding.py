# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of an embedded voter and of ``trex dev``."""

from tests.mutants.tree import one

OUTLIVES = "e2e/test_embedded_voter.py::test_a_fork_that_outlives_its_parent_holds_no_port_lock_connection_or_archive"

MUTANTS = (
    one(
        "fork-holds-the-journal",
        "a forked child does not keep the lock of its parent's journal",
        "voters/storage/disk.py",
        "            keep_from_children(fd)",
        "            pass",
        OUTLIVES,
        "JournalError",
    ),
    one(
        "fork-shares-a-pinned-session",
        "two processes never use the sequence numbers of one session",
        "src/trex_paxos/client/blocking_driver.py",
        "        if session and (why",
        "        if not folder and (why",
        "e2e/test_embedded_voter.py::test_a_forked_child_gets_clients_and_leaves_the_voter_to_its_parent",
        "ChildProcessError",
    ),
    one(
        "voter-cannot-stop-at-exit",
        "a blocking voter has threads for its work after the main thread has ended",
        "voters/blocking.py",
        '        loop.set_default_executor(DaemonExecutor("trex-voter-work"))\n',
        "",
        "e2e/test_embedded_voter.py::test_a_voter_that_is_left_open_works_until_the_program_exits_and_stops_cleanly",
        "ChildProcessError",
    ),
    one(
        "dev-erases-a-cluster-without-its-file",
        "trex dev erases only a cluster that has never worked",
        "src/trex_paxos/cli/dev/folder.py",
        "    if DRAFT_FILE in names and",
        "    if MARK_FILE in names and",
        "e2e/test_dev.py::test_a_folder_with_other_files_is_refused_and_left_as_it_is",
        "DID NOT RAISE",
    ),
)
