"""Keeps a listener's access rules up to date with its replicated state.

These are the list of revoked certificates and the trust rules for external certificate authorities.
Together they determine who may connect.
"""

from __future__ import annotations

import logging
from typing import Final

import anyio

from trex_paxos.core.access import RESERVED_PREFIX, REVOKED_KEY, revoked_in
from trex_paxos.core.access.outside import NO_RULES, OutsideRules, rule_keys_in
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.listeners.changes import Reset, SlotChanges
from trex_paxos.listeners.following.logs import log
from trex_paxos.runtime.net.gate import Gate


class Access:
    """The revocations and rules of a state that changes."""

    def __init__(self, cluster_id: bytes, state: MetadataState) -> None:
        self._cluster_id = cluster_id
        self._revoked: frozenset[str] = frozenset()
        self.has_rules: Final = anyio.Event()
        self._rules = NO_RULES
        self._are_rules_old = True
        self._read_revoked(state)

    def follow(self, state: MetadataState, step: SlotChanges | Reset) -> None:
        """Note the ``step`` that has led to ``state``."""
        for change in step.changes:
            if change.key == REVOKED_KEY:
                self._read_revoked(state)
            elif change.key.startswith(RESERVED_PREFIX):
                self._are_rules_old = True

    def revoked(self) -> frozenset[str]:
        """The serial numbers of the revoked certificates."""
        return self._revoked

    def _read_revoked(self, state: MetadataState) -> None:
        """Read the revocation list. If the list is unreadable, the previous list stays in force."""
        try:
            self._revoked = revoked_in(state.config.get(REVOKED_KEY))
        except ConfigError as error:
            log(logging.ERROR, "listener.revocation.unreadable", why=str(error))

    def outside_rules(self) -> OutsideRules | None:
        """The rules for other authorities, and the shut-outs; None while they are not known. Until
        the replica is ready, they may only refuse and limit: a rule may have been removed."""
        return self._rules if self.has_rules.is_set() else None

    def use_rules(self, state: MetadataState, gate: Gate | None = None) -> None:
        """Take the rules of ``state``. A ``gate`` admits by them, so only a ready replica gives
        one."""
        if self._are_rules_old and (keys := rule_keys_in(state)) != self._rules.keys:
            self._rules = OutsideRules(keys, self._cluster_id)
        self._are_rules_old = False
        self.has_rules.set()
        if gate is not None and gate.rules is not self._rules:
            gate.use(self._rules)
