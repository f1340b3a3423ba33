import hashlib
import sys

from trex_paxos.core.unicode14 import Unicode14

OF_PYTHON_3_11 = "69af9112f202c7c8db418a9a510b3071e79f28196e090c360132f4705ca68658"
"""The digest below, of the plain text's ``repr``, as Python 3.11 computes it."""


def test_every_character_is_quoted_as_on_python_3_11():
    text = "".join(map(chr, range(sys.maxunicode + 1)))
    assert hashlib.sha256(repr(Unicode14(text)).encode()).hexdigest() == OF_PYTHON_3_11
