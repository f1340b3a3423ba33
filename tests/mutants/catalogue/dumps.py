"""Mutants of the rules by which a dump and a load lose nothing."""

from tests.mutants.tree import one

_DUMPS, _TEST = "add_ons/service/dumps/", "add_ons/service/test_dumps.py::test_"
_MOVE = _TEST + "backups_from_any_moments_of_a_move_show_a_bucket_once_or_report_it"
_SPREAD = _TEST + "dicts_are_spread_by_their_keys_and_the_rest_is_refused"
_METADATA = _TEST + "the_metadata_of_one_group_goes_on_and_no_other_is_dropped_unasked"

_ROWS = (
    ("dump-takes-a-stale-bucket", "dumping.py", "place.to in ids", "place.to", _MOVE),
    (
        "load-drops-a-counter",
        "loading.py",
        "value != getattr(new_instance, name)",
        "False",
        _SPREAD,
    ),
    ("load-drops-metadata", "loading.py", "len(used) > 1", "False", _METADATA),
)

MUTANTS = tuple(
    one(name, "a dump and a load lose nothing", _DUMPS + file, old, new, test)
    for name, file, old, new, test in _ROWS
)
