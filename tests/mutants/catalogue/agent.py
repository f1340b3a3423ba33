# ruff: noqa: E501 - one mutant on each line
"""Mutants of the files in ``src/trex_paxos/agent/``."""

from tests.mutants.tree import one

CONTROL = "src/trex_paxos/agent/control.py"
PORT = "src/trex_paxos/agent/port.py"
READING = "src/trex_paxos/agent/reading.py"
TEST = "agent/test_rights.py::test_"
OWNER = TEST + "only_its_owner_can_change_the_folder_of_marks"
INSIDE = TEST + "a_mark_stays_in_its_folder"
READS = TEST + "the_port_only_reads"
WHO = "only the agent's user and root can unlist"
ROOT = "root changes nothing outside the agent's folder"
LOCAL = "the agent's port only reads, and only for this machine"
DNS = "src/trex_paxos/agent/dns/"
OF_DNS = "agent/dns/"
STORE = "listeners/store/"
OPTIONAL = STORE + "test_optional.py::test_"
FOREIGN = OPTIONAL + "another_clusters_store_is_never_read_and_stays_until_the_voters_answer"
ASKERS = "only loopback and `allow` may ask DNS"

# fmt: off
MUTANTS = (
    one("agent-open-folder", WHO, CONTROL, "mode=0o700", "mode=0o777", OWNER),
    one("agent-group-writes", WHO, CONTROL, "stat.S_IWGRP | ", "", OWNER),
    one("agent-others-write", WHO, CONTROL, " | stat.S_IWOTH", "", OWNER),
    one("agent-follows-link", ROOT, CONTROL, "write_whole(marker, [], synced=False)", "marker.touch()", INSIDE),
    one("agent-any-name", ROOT, CONTROL, "    check_name(name)\n", "", INSIDE),
    one("agent-any-address", LOCAL, READING, "if not is_loopback(host):", "if not host:", TEST + "the_port_is_local"),
    one("agent-no-guard", LOCAL, PORT, "Guarded(app, guard)", "app", READS),
    one("dns-allows-all", ASKERS, DNS + "port.py", "address.is_loopback or", "True or", OF_DNS + "test_port.py::test_only_loopback_and_allow_may_ask"),
    one("dns-answers-the-refused", ASKERS, DNS + "answers.py", "not is_allowed or ", "", OF_DNS + "test_answers.py::test_what_is_refused"),
    one("dns-denies-from-store", "a stored state proves no absence", DNS + "answers.py", "if not view.confirmed:", "if False:", OF_DNS + "test_answers.py::test_a_stored_state_denies_nothing"),
    one("dns-answers-while-catching-up", "a downloaded past is not served", "src/trex_paxos/agent/following.py", "if replica_of(listener).catching_up.is_receiving:", "if False:", OF_DNS + "test_catching_up.py::test_no_downloaded_past_is_served"),
    one("agent-uses-foreign-store", "an agent never answers from another cluster's store", STORE + "file.py", "if row[1] != cluster_id and self.optional is not None:", "if self.optional and not (cluster_id := row[1]):", FOREIGN),
    one("agent-moves-store-early", "only its voters show that a store is the wrong one", STORE + "file.py", "may_replace = self.optional.has_reached_voters()", "may_replace = True", FOREIGN),
    one("agent-overwrites-old-store", "no old store is deleted", STORE + "optional.py", "if not any(exists(Path(name + end)) for end in files)", "if name", OPTIONAL + "no_earlier_file_is_overwritten_and_a_crash_parts_no_files"),
    one("agent-sql", LOCAL, PORT, 'scope["path"] == SQL_PATH', "False", READS),
)
# fmt: on
