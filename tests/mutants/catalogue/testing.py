"""Mutants of the cluster for the tests of users."""

from tests.mutants.tree import one

CLUSTER = "src/trex_paxos/testing/cluster.py"
GROUP = "src/trex_paxos/testing/group.py"
_CUT = "testing/test_cluster.py::test_a_voter_that_is_cut_off_learns_nothing_until_it_is_healed"

MUTANTS = (
    one(
        "test-cluster-cut-voter-hears",
        "a voter that is cut off hears no other",
        GROUP,
        "drain(most)[:0]",
        "drain(most)",
        _CUT,
    ),
    one(
        "test-cluster-does-not-settle",
        "a fault returns when its effect holds",
        CLUSTER,
        "            yield\n            await self._settle()\n",
        "            yield\n",
        "testing/test_cluster.py::test_without_a_majority_nobody_leads_and_nothing_waits",
    ),
    one(
        "test-cluster-hides-a-failure",
        "the end of a test cluster raises the error of a voter",
        CLUSTER,
        "        for failure in failures:\n            raise failure\n",
        "",
        "testing/test_cluster.py::test_a_voter_that_fails_is_reported_by_the_next_call_and_at_the_end",
    ),
)
