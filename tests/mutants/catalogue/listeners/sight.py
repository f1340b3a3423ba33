"""Mutants of the limits on reading over HTTP."""

from tests.mutants.tree import one

SIGHT = "src/trex_paxos/runtime/http/read_access.py"
RESOURCES = "listeners/http/resources.py"
EVENTS = "listeners/http/events.py"
LISTS = "test_lists_are_cut_and_other_things_are_refused_whether_they_exist_or_not"
RINGS = "test_a_ring_is_shown_only_if_all_its_members_are_readable"
CHANGES = "test_changes_are_cut_live_in_a_reset_and_from_the_store"


def _of(name, rule, file, old, new, test):
    return one(f"http-limit-{name}", rule, file, old, new, f"listeners/http/test_sight.py::{test}")


MUTANTS = (
    _of(
        "named",
        "a named thing is checked",
        SIGHT,
        "if limited := self._hiding(name):",
        "if limited := None:",
        LISTS,
    ),
    _of("list", "a list is cut", SIGHT, "hiding := self._hiding(prefix)", "hiding := None", LISTS),
    _of(
        "sql",
        "SQL is refused",
        "listeners/http/app.py",
        'ReadAccess(request.scope).need("", ',
        "print(",
        LISTS,
    ),
    _of(
        "wait",
        "a hidden change ends no wait",
        RESOURCES,
        "access.cut(\n        lambda",
        "(\n        lambda",
        "test_hidden_changes_neither_change_a_tag_nor_end_a_wait",
    ),
    _of(
        "new-resource",
        "a new resource is closed",
        RESOURCES,
        'lambda *_: ("", "the whole state")',
        "None",
        "test_no_route_shows_anything_hidden_and_a_new_one_is_closed",
    ),
    _of("events", "live changes are cut", EVENTS, " and access.shows(change)\n", "\n", CHANGES),
    _of("reset", "a reset is cut", EVENTS, "and access.shows(change :=", "and (change :=", CHANGES),
    _of(
        "stored",
        "stored changes are cut",
        "listeners/http/history.py",
        " if _is_in(access, *row[1:5])",
        "",
        CHANGES,
    ),
    _of(
        "lease",
        "leases are not shown",
        SIGHT,
        "return self.has(name if",
        'return kind == "lease" or self.has(name if',
        CHANGES,
    ),
    _of(
        "ring",
        "a ring needs its prefix",
        RESOURCES,
        "return _prefix_of(listener, about.name), f",
        'return "app/", f',
        RINGS,
    ),
    _of("rings", "the list of rings is cut", RESOURCES, " if access.has(row.prefix))", ")", RINGS),
    _of(
        "rings-wait",
        "a hidden ring changes no tag",
        RESOURCES,
        "any(map(access.has, prefixes))",
        "True",
        RINGS,
    ),
    _of(
        "ring-after-wait",
        "a ring is checked again after a wait",
        RESOURCES,
        "await _prepare(resource, listener, about, access)  #",
        "#",
        "test_a_ring_that_gets_a_hidden_prefix_during_a_wait_is_refused",
    ),
)
