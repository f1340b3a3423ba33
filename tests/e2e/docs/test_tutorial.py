"""The tutorial does what it says, typed in its order into two terminals.

Its installation is left out: `.ci/run` and `just dist` install TRex.
"""

from tests.e2e.docs.walks import follow_the_tutorial


def test_from_five_voters_to_a_killed_leader(tmp_path):
    follow_the_tutorial(tmp_path)
