"""A voter tells which Python it runs, because a user's code may depend on that."""

import sys

from trex_paxos.testing import open_cluster_blocking


def test_the_status_of_a_voter_names_its_python():
    with open_cluster_blocking(voters=1) as cluster:
        assert cluster.client().status(1).python == "{}.{}".format(*sys.version_info)
