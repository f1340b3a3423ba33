"""Runs a listener's learner, and keeps the learner's state from one event to the next.

The *learner* is the pure state machine that puts the stream's slots in order and detects gaps.
"""

from __future__ import annotations

import logging
from collections import Counter

import msgspec

from trex_paxos.core.stream.learner import (
    LearnEffects,
    LearnerConfig,
    LearnerEvent,
    LearnerState,
    learn,
)
from trex_paxos.listeners.following.logs import log


class Learning:
    """Runs the pure learner, which puts slots in order. The caller carries out the effects."""

    def __init__(self, config: LearnerConfig, state: LearnerState, counters: Counter[str]) -> None:
        self.config = config
        self.state = state
        self.wake_ms: int | None = None
        """When the learner wants to be given the time, even if nothing arrives."""
        self._counters = counters

    def use_voters(self, voters: tuple[int, ...]) -> None:
        """Ask only ``voters`` from now on."""
        self.config = msgspec.structs.replace(self.config, voters=voters)

    def use_upstream(self, upstream: int) -> None:
        """Note from which node the stream comes by unicast; 0 if from none."""
        if upstream != self.config.upstream:
            self.config = msgspec.structs.replace(self.config, upstream=upstream)

    def step(self, event: LearnerEvent) -> LearnEffects:
        """Give ``event`` to the learner (the state machine that puts slots in order), and count the
        events that the learner reports. Returns the effects for the caller to carry out."""
        catching = self.state.catching is not None
        self.state, effects = learn(self.config, self.state, event)
        if not catching and self.state.catching is not None:
            self._counters["catchups"] += 1
        for name in effects.counters:
            self._counters[name] += 1
            if name == "chain_mismatch":
                log(logging.WARNING, "listener.chain.mismatch", slot=self.state.slot)
        return effects
