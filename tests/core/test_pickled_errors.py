"""The core's public errors keep their message when they are pickled."""

import pickle

from trex_paxos.core.machine import TooOld
from trex_paxos.core.stream.proof import ContradictionError


def test_a_pickled_error_is_the_same():
    for error in (TooOld("level 9"), ContradictionError(7, (b"a", b"b"), ())):
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))
