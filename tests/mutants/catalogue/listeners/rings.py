"""Mutants of named rings at a listener: in memory, in the store and over HTTP."""

from tests.mutants.tree import one

RESOURCES = "listeners/http/resources.py"
LIMIT = "listeners/http/test_rings.py::test_a_limit_on_reading_shows_only_rings_within_it"

MUTANTS = (
    one(
        "listener-rings-routing-open",
        "only a caller that may read a ring gets its members and settings",
        RESOURCES,
        "_ring_members,\n        ring_needs,",
        "_ring_members,\n        None,",
        LIMIT,
    ),
    one(
        "listener-rings-lists-open",
        "naming a ring does not lift the limit on a list of members",
        RESOURCES,
        "None if about.only is None else ring_needs(listener, about.only)",
        "None",
        LIMIT,
    ),
    one(
        "listener-rings-all-listed",
        "the list of rings is cut to a limit on reading",
        RESOURCES,
        "for row in rows if access.has(row.prefix))",
        "for row in rows)",
        LIMIT,
    ),
    one(
        "listener-rings-hidden-change",
        "a hidden ring does not change the tag of the list",
        RESOURCES,
        "return any(map(access.has, prefixes))",
        "return True",
        LIMIT,
    ),
    one(
        "listener-rings-all-readable",
        "a ring is read only if all its members may be",
        RESOURCES,
        "_of_ring, _ring, ring_needs,",
        "_of_ring, _ring, None,",
        LIMIT,
    ),
    one(
        "listener-rings-all-owners",
        "owners are named only if all members of the ring may be read",
        RESOURCES,
        "_owner,\n        ring_needs,",
        "_owner,\n        None,",
        LIMIT,
    ),
    one(
        "listener-rings-stale-tag",
        "a member that left before its prefix became a ring changed the default ring",
        RESOURCES,
        "if now and not name:",
        "if False:",
        "listeners/http/test_rings.py::test_a_tag_holds_until_its_own_ring_changes",
    ),
    one(
        "listener-rings-stale-owners",
        "the tag of a key's owners ends when one of them goes down",
        RESOURCES,
        "_of_owners,",
        "_of_ring,",
        "listeners/http/test_rings.py::test_a_tag_holds_until_an_owner_of_its_key_changes",
    ),
    one(
        "listener-rings-foreign-writer",
        "a write goes only to members of its ring",
        "listeners/reads.py",
        " and ring_name_of(state.rings, each) == name\n",
        "\n",
        "listeners/test_rings.py::test_a_plan_from_before_a_ring_brings_no_other_members_into_it",
    ),
    one(
        "listener-rings-ranges-stay",
        "the ranges of a deleted ring leave the store",
        "listeners/store/rings.py",
        "        yield from deletes(NAMED_RANGES, [name for name in self._deleted() if name])\n",
        "",
        "listeners/store/test_rings.py::test_the_tables_follow_rings_that_come_and_go",
    ),
    one(
        "listener-rings-after-failure",
        "a listener that has failed gives no ring",
        "listeners/reads.py",
        "        replica.check()\n        if why := self._why_frozen():",
        "        if why := self._why_frozen():",
        "listeners/test_memory_reads.py::test_a_failed_listener_fails_every_read_and_request",
    ),
)
