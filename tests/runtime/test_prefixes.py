from hypothesis import given
from hypothesis import strategies as st

from trex_paxos.runtime.interpreter.prefixes import shared_prefix


@given(st.lists(st.text("ab/", max_size=4), min_size=1))
def test_it_is_the_longest_prefix_of_all_texts(texts):
    starts = (texts[0][:size] for size in range(len(texts[0]) + 1))
    shared = [start for start in starts if all(text.startswith(start) for text in texts)]
    assert shared_prefix(texts) == shared[-1]


def test_no_texts_have_an_empty_prefix():
    assert shared_prefix([]) == ""
