"""The states of ``Holding``: every state with every event, and every row by the real machine."""

from __future__ import annotations

import itertools

import pytest

from tests.core.node.processes import Process, StampLog
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.node.core import holding, holding_states
from trex_paxos.node.core.actions import AskVoters, Failed, LoadLabel, SaveLabel, Send, Sent
from trex_paxos.node.core.holding_states import (
    PHASES,
    STANDINGS,
    Event,
    Phase,
    Standing,
    TransitionError,
    after,
)

PART = "holding"
TABLES = {Phase: PHASES, Standing: STANDINGS}
LEGAL = {
    "NEW": {"STARTED": "CATCHING_UP"},
    "CATCHING_UP": {"CAUGHT_UP": "TRYING"},
    "TRYING": {"WAIT_BEGAN": "WAITING", "HOLD_APPLIED": "HELD", "HOLD_FAILED": "CATCHING_UP"},
    "WAITING": {"WAIT_ENDED": "TRYING"},
    "HELD": {"DISK_CONFIRMED": "MAY_LABEL", "LEASE_LOST": "CATCHING_UP"},
    "MAY_LABEL": {"SAVE_BEGAN": "HELD", "LEASE_LOST": "CATCHING_UP"},
    "STARTING": {"FAULT_FOUND": "KEPT_OUT", "HOLD_APPLIED": "JOINED"},
    "KEPT_OUT": {"FAULT_FOUND": "KEPT_OUT", "HOLD_APPLIED": "JOINED"},
    "JOINED": {"FAULT_FOUND": "JOINED", "HOLD_APPLIED": "JOINED"},
}


def successor(log):
    """A new process with the disk of the node a, which is down."""
    log.expire("a")
    return Process.new(log, "a", log.label("a"))


def with_confirmed_disk(log):
    """A process of the new node d, whose next action would store its label."""
    process = Process.new(log, "d")
    process.do(PART, process.until(PART, Send))
    process.do(PART, process.until(PART, LoadLabel))
    assert process.machine.holding.phase is Phase.MAY_LABEL
    return process


def hold_out(log):
    log.must(c.ConfigPut(faults.fault_key("a"), '{"by": "x", "why": "repair", "is_held": true}'))


def let_in(log):
    log.must(c.ConfigDelete(faults.fault_key("a")))


@pytest.mark.parametrize("kind", TABLES)
def test_each_event_in_each_state_has_its_transition_or_raises(kind):
    for state, event in itertools.product(kind, Event):
        if expected := LEGAL[state.name].get(event.name):
            assert after(TABLES[kind], state, event) is kind[expected]
        else:
            with pytest.raises(TransitionError, match=f"state {state.name} .* event {event.name}"):
                after(TABLES[kind], state, event)


def test_the_diagram_names_each_state_and_event():
    names = {each.name for each in (*Phase, *Standing, *Event)}
    assert {word for word in holding_states.__doc__.split() if word.isupper()} - {"A"} == names


def test_an_outcome_that_does_not_fit_the_phase_raises():
    process = successor(StampLog())
    hold = process.until(PART, Send)
    process.do(PART, hold)
    for action, outcome in ((AskVoters(), None), (hold, Sent(99, held=True))):
        with pytest.raises(TransitionError, match="state HELD"):
            process.done(PART, action, outcome)
    assert process.machine.holding.phase is Phase.HELD


def test_each_attempt_begins_by_asking_the_voters():
    log = StampLog()
    process = successor(log)
    assert process.next(PART) == AskVoters()
    process.done(PART, process.until(PART, Send), Failed("no answer"))
    process.sit_out(PART)
    assert process.next(PART) == AskVoters()
    process.until(PART)
    log.expire("a")
    assert process.next(PART) == AskVoters()


def test_a_label_that_was_not_stored_is_tried_again_only_after_another_look():
    process = with_confirmed_disk(StampLog())
    process.done(PART, process.until(PART, SaveLabel), Failed("the disk is full"))
    process.sit_out(PART)
    assert process.next(PART) == LoadLabel()


def test_a_look_at_the_disk_does_not_count_for_the_next_lease():
    log = StampLog()
    process = with_confirmed_disk(log)
    log.expire("d")
    assert process.next(PART) == AskVoters()
    process.do(PART, process.until(PART, Send))
    assert process.next(PART) == LoadLabel()


def test_a_process_that_is_kept_out_has_started_but_joins_only_with_its_hold():
    log = StampLog()
    process = successor(log)
    part = process.machine.holding
    assert not part.has_started
    hold_out(log)
    for _ in range(2):
        process.until(PART)
        assert part.has_started and not part.has_joined
    let_in(log)
    process.until(PART)
    assert part.has_joined


def test_a_process_that_has_joined_does_not_forget_it():
    log = StampLog()
    process = successor(log)
    process.until(PART)
    hold_out(log)
    log.expire("a")
    assert process.until(PART).why and process.machine.holding.has_joined
    let_in(log)
    process.until(PART)
    assert process.machine.holding.has_joined


def test_the_real_machine_takes_every_row_of_the_tables(monkeypatch):
    taken = set()

    def noting(table, state, event):
        taken.add((state, event))
        return after(table, state, event)

    monkeypatch.setattr(holding, "after", noting)
    test_each_attempt_begins_by_asking_the_voters()
    test_a_label_that_was_not_stored_is_tried_again_only_after_another_look()
    test_a_look_at_the_disk_does_not_count_for_the_next_lease()
    test_a_process_that_is_kept_out_has_started_but_joins_only_with_its_hold()
    test_a_process_that_has_joined_does_not_forget_it()
    assert taken == {*PHASES, *STANDINGS}
