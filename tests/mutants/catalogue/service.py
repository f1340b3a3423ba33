"""Mutants of the code that replicates a user's class."""

from tests.mutants.tree import one

_SERVICE = "src/trex_paxos/service/"
_MACHINE, _STATE = "service/test_machine.py::test_", "service/test_state.py::test_"
_MOMENT = _MACHINE + "time_and_chance_come_from_the_log_also_after_a_restore"
_LEVEL = _MACHINE + "a_command_of_a_new_level_waits_for_the_raise_at_old_and_new_replicas_alike"
_EQUAL = _STATE + "equal_states_give_equal_bytes_and_come_back_whole"
_DATABASES = "service/test_databases.py::test_"
_ROLLED_BACK = _DATABASES + "a_command_that_raises_loses_only_what_it_has_not_committed"
_DATABASE = _STATE + "a_database_is_committed_after_every_command_and_restored_into_its_connection"
_UNLOADABLE = _STATE + "a_state_that_would_not_load_fails_in_the_writer_with_its_attribute"

_RENAMED = _STATE + "a_renamed_field_is_refused_in_a_snapshot_and_in_the_log"

_ROWS = (
    (
        "field-of-a-snapshot-is-dropped",
        "a renamed field loses no data",
        "state.py",
        "if codec and not is_newer and (lost",
        "if codec and is_newer and (lost",
        _RENAMED,
    ),
    (
        "field-of-a-call-is-dropped",
        "a renamed field loses no data",
        "methods.py",
        "if codec.fields and codec.encode(value) != data:",
        "if False:",
        _RENAMED,
    ),
    (
        "leader-stops-older-voters",
        "a leader proposes no call that another voter's class cannot run",
        "machine.py",
        "if crc32(name.encode()) in hashes:",
        "if False:",
        "voters/server/test_service_levels.py::test_a_leader_refuses_a_call_that_would_stop_an_older_voter",
    ),
    (
        "time-goes-back",
        "current.time never goes back",
        "machine.py",
        "max(self._time_ms, self.slot_time_ms())",
        "self.slot_time_ms()",
        _MOMENT,
    ),
    (
        "time-is-not-restored",
        "the time is a part of the state",
        "machine.py",
        "instance, head.level, head.time_ms",
        "instance, head.level, 0",
        _MOMENT,
    ),
    (
        "level-is-not-restored",
        "the level is a part of the state",
        "machine.py",
        "instance, head.level, head.time_ms",
        "instance, 1, head.time_ms",
        _LEVEL,
    ),
    (
        "old-class-is-raised",
        "a class that does not know a level stops at it",
        "machine.py",
        "            self._check_level(request.level)\n",
        "",
        _LEVEL,
    ),
    (
        "old-class-loads-new-state",
        "a class that does not know a level loads no snapshot of it",
        "machine.py",
        "        self._check_level(head.level)\n",
        "",
        _LEVEL,
    ),
    (
        "command-runs-as-query",
        "a reader cannot change one replica",
        "machine.py",
        "if method.is_command != is_command:",
        "if False:",
        _MACHINE + "a_command_is_never_run_as_a_query",
    ),
    (
        "memory-error-is-a-result",
        "what depends on the host is no result",
        "machine.py",
        "return isinstance(error, MemoryError) and method.is_command",
        "return False",
        _MACHINE + "only_what_comes_from_the_host_stops_a_replica",
    ),
    (
        "call-repeats-changes",
        "a call changes no row of the metadata",
        "machine.py",
        "        self.changes = ()\n",
        "",
        _MACHINE + "the_metadata_runs_beside_the_service",
    ),
    (
        "failed-commit-stays-open",
        "no transaction outlives its command",
        "databases.py",
        "database.rollback()",
        "pass",
        _DATABASE,
    ),
    (
        "half-transaction-is-kept",
        "a command that raises does not commit",
        "databases.py",
        "databases if is_kept or is_old else ()",
        "databases",
        _ROLLED_BACK,
    ),
    (
        "rollback-below-level-6",
        "a logged command keeps its result",
        "databases.py",
        "is_old = level < SERVICES_LEVEL",
        "is_old = False",
        _ROLLED_BACK,
    ),
    (
        "rollback-undoes-init",
        "a command that raises undoes nothing of __init__",
        "databases.py",
        "ended([database], is_kept=True)",
        "pass",
        _ROLLED_BACK,
    ),
    (
        "rowid-outlives-command",
        "a restored database answers as the live one",
        "databases.py",
        "            execute(reset)\n",
        "            pass\n",
        _DATABASES + "a_command_does_not_see_the_counters_of_the_one_before",
    ),
    (
        "room-depends-on-depth",
        "every replica has the same room on its stack",
        "context.py",
        "left.value = _ROOM",
        "taken = 0",
        _MACHINE + "every_replica_has_the_same_room_on_its_stack",
    ),
    (
        "sets-stay-unsorted",
        "equal states give equal bytes",
        "state.py",
        "codec.encode(value) if codec.has_sets else part",
        "part",
        _EQUAL,
    ),
    (
        "large-sets-are-sorted-in-parts",
        "equal states give equal bytes, also in several pieces",
        "state.py",
        " and (runs or len(value) == PIECE_ITEMS):",
        " and False:",
        _EQUAL,
    ),
    (
        "snapshot-is-not-checked",
        "a snapshot is decoded before the journal is cut",
        "state.py",
        "_sorted(codec, encoded) if codec",
        "encoded if codec",
        _UNLOADABLE,
    ),
    (
        "attribute-is-dropped",
        "a class does not load a snapshot that it would lose a part of",
        "state.py",
        "elif not is_newer:",
        "elif False:",
        _STATE + "a_snapshot_that_does_not_fit_the_class_is_refused_and_changes_nothing",
    ),
    (
        "sqlite-header-differs",
        "equal databases give equal bytes",
        "state.py",
        "image[24:28], image[92:100] = bytes(4), bytes(8)",
        "pass",
        _DATABASE,
    ),
    (
        "new-exceptions-below-level-6",
        "a logged command keeps its result",
        "outcomes.py",
        "is_old = level < SERVICES_LEVEL",
        "is_old = False",
        "service/test_outcomes.py::test_below_its_level_the_result_is_that_of_the_last_release",
    ),
    (
        "exception-by-its-name",
        "a caller gets only the class that was raised",
        "outcomes.py",
        "if _class_named(kind.__name__, service) is kind:",
        "if _class_named(kind.__name__, service):",
        _MACHINE + "any_other_exception_gives_only_its_name_and_message",
    ),
)
MUTANTS = (
    *(one(f"service-{name}", rule, _SERVICE + file, *rest) for name, rule, file, *rest in _ROWS),
    one(
        "generator-snapshot-is-read-later",
        "a snapshot is of the moment of its capture",
        "trex_core/replica.py",
        "if isinstance(chunks, Iterator | list):",
        "if isinstance(chunks, list):",
        "core/test_replica.py::test_a_snapshot_that_is_an_iterator_does_not_see_later_commands",
    ),
    one(
        "any-attribute-ends-undo",
        "a released machine with an attribute named undo keeps its rollback",
        "trex_core/replica.py",
        'getattr(machine, "undo", True) is not False',
        'bool(getattr(machine, "undo", True))',
        "core/test_replica.py::test_only_a_machine_that_says_so_keeps_what_a_failed_command_changed",
    ),
)
