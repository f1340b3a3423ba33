"""What a trial cannot check in a library's objects is said once, and hides no true loss."""

import random
import re

import numpy as np
import pydantic
import pytest
from sortedcontainers import SortedDict, SortedList

from tests.add_ons.service.objects.holding import holder, holding
from tests.add_ons.service.test_copy_hooks import Money, Sketch
from trex_paxos.core.machine import StateUnwritable

pytestmark = pytest.mark.compatibility

PACKAGES = ("numpy", "sortedcontainers")


class Ranking(SortedList):
    pass


def grown(cls):
    """Its inner lists are split otherwise than those of a copy."""
    made = cls()
    for number in range(2500):
        made.setdefault(number) if cls is SortedDict else made.add(number)
    return made


def replica_with(value, **settings):
    live, said = holding(value, holder(state_packages=PACKAGES, **settings)), []
    live.machine.notices.report_to(said.append)
    live.snapshot(), live.snapshot()
    return live, said


def test_native_data_is_called_unchecked_once():
    _, (text,) = replica_with([np.zeros(3), np.ones(2), np.float32(1)])
    assert text.startswith("TRex cannot check that a restart keeps the objects of numpy")
    assert text.endswith("float32.<native data>, ndarray.<native data>.")


def test_native_values_of_python_and_pydantic_get_no_warning():
    moment = pydantic.TypeAdapter(pydantic.AwareDatetime).validate_python("2030-05-01T08:00+09:00")
    assert replica_with([re.compile("a"), random.Random(1), Money(1), moment])[1] == []


@pytest.mark.parametrize("cls", [SortedList, SortedDict, Ranking])
def test_a_rebuilt_index_is_not_called_a_loss_and_hides_none(cls):
    with pytest.raises(StateUnwritable, match=r"would lose or change Sketch.in_slot\. "):
        replica_with([grown(cls), Sketch(in_slot=1)])
    _, (unchecked,) = replica_with(grown(cls))
    assert unchecked.startswith("TRex cannot check") and f"{cls.__name__}._list" in unchecked


def test_what_a_library_drops_later_is_named_in_its_one_warning():
    live, _ = replica_with(ranking := grown(SortedList))
    ranking.owner = "ann"
    live.snapshot()
    (text,) = live.machine.notices.texts
    assert "SortedList.owner" in text


def test_the_advice_ends_the_warning_of_one_library_and_its_objects_are_still_saved():
    value = [np.arange(3), grown(SortedList)]
    assert '`not_state = ("numpy.internals",)`' in replica_with(value[0])[1][0]
    live, (text,) = replica_with(value, not_state=("numpy.internals",))
    assert "sortedcontainers" in text
    assert live.restored().machine.instance.held[0].tolist() == [0, 1, 2]
