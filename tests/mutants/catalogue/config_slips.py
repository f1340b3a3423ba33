# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the rules that keep a slip at the keyboard from losing or leaking values."""

from tests.mutants.tree import one

COMMANDS = "src/trex_paxos/cli/commands/"
EDITS = "src/trex_paxos/cli/edits.py"
FILES = "src/trex_paxos/runtime/system/files.py"
SLIPS = "cli/keyfiles/test_slips.py::test_"
DIALOGS = "dashboard/test_dialogs.py::test_"

_EDITS = (
    ("stores-an-empty-pipe", "an empty pipe is rejected", FILES, " and _is_piped(path):", " and False:", SLIPS + "an_empty_pipe_erases_nothing"),
    ("rejects-an-empty-file", "an empty regular file is a value", FILES, " and _is_piped(path):", ":", SLIPS + "an_empty_value_can_be_stored_on_purpose"),
    ("prunes-everything", "--prune needs --prefix or --force", COMMANDS + "config.py", "if prune and prefix is None and not force:", "if False:", SLIPS + "pruning_the_whole_cluster_needs_force"),
    ("logs-values", "a log gets no values", EDITS, "Final = sys.stdout.isatty()", "Final = True", SLIPS + "a_log_gets_no_values_in_a_dry_run"),
    ("moves-a-yaml-key", "an unquoted key has no white space around it", "src/trex_paxos/cli/keyfiles/yaml_file.py", "if key != key.strip():", "if False:", SLIPS + "an_unquoted_key_with_white_space_is_rejected"),
    ("imports-consuls-locks", "an import skips Consul's locks", "src/trex_paxos/cli/keyfiles/consul_etcd.py", " if pair.flags not in _LOCK_FLAGS)", ")", SLIPS + "consuls_locks_are_skipped_and_named"),
    ("closes-two-screens", "a dialog closes only itself", "dashboard/widgets/dialog.py", "if self.is_active else", "if True else", DIALOGS + "a_dialog_that_is_closed_twice_closes_no_other"),
)  # fmt: skip

MUTANTS = tuple(one(f"slip-{name}", *rest) for name, *rest in _EDITS)
