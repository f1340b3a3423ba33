"""Controls which external certificates a voter accepts, and who gets the keys to its stream.

:class:`RuleCheck` enforces the cluster's *trust rules*, which say which certificates from external
certificate authorities are accepted. :class:`KeyGiver` answers listeners' requests for the stream
keys.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

from trex_paxos.core.access import Holder, why_no_stream
from trex_paxos.core.access.outside import OutsideRules, RuleKeys, rule_keys_in
from trex_paxos.core.wire.frames import encode_body
from trex_paxos.core.wire.messages import (
    Answer,
    GivenKeys,
    KeysRequest,
    Refusal,
    RefusalReason,
)
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.net.gate import Gate
from trex_paxos.voters.logs import log
from trex_paxos.voters.server.replica import Replica


class RuleCheck:
    """Passes the rules in the metadata to ``gate`` and to ``tell_archive`` after each change."""

    def __init__(
        self,
        voter: int,
        cluster_id: bytes,
        replica: Replica,
        gate: Gate,
        tell_archive: Callable[[RuleKeys], None],
    ) -> None:
        self._voter = voter
        self._cluster_id = cluster_id
        self._replica = replica
        self._gate = gate
        self._tell_archive = tell_archive

    def run(self) -> None:
        """Read the rules of the newest applied slot, and enforce any change."""
        metadata = self._replica.metadata
        if metadata is None or (keys := rule_keys_in(metadata.state)) == self._gate.rules.keys:
            return
        rules = OutsideRules(keys, self._cluster_id)
        self._gate.use(rules)
        self._tell_archive(keys)
        counts = {"rules": len(rules.rules), "shut_out": len(rules.shut_out)}
        log(logging.INFO, "voter.rules.read", voter=self._voter, **counts)
        for name, why in rules.unreadable.items():
            log(logging.ERROR, "voter.rules.unreadable", voter=self._voter, rule=name, why=why)


class KeyGiver:
    """Answers :class:`KeysRequest`. ``revoked`` returns the revoked serials, after it has enforced
    the revocations and rules of the newest applied slot."""

    def __init__(
        self, credentials: Credentials, gate: Gate, revoked: Callable[[], frozenset[str]]
    ) -> None:
        self._credentials = credentials
        self._gate = gate
        self._revoked = revoked

    def public(self, request: KeysRequest, slot: int, leader: int) -> Answer:
        """The answer without the stream keys, which needs no quorum."""
        given = GivenKeys(self._credentials.keys.public, leader)
        return Answer(request.id, slot, encode_body(given))

    def secret(self, holder: Holder, request: KeysRequest, slot: int, me: int) -> Answer | Refusal:
        """The answer with the stream keys, or a refusal. Call this only as the answer to a
        linearizable read: a voter that was cut off would give a new key to a stolen machine."""
        if why := self._why_not(holder):
            return Refusal(request.id, RefusalReason.UNAUTHORIZED, 0, why)
        keys = self._credentials.keys
        return Answer(request.id, slot, encode_body(GivenKeys(keys.public, me, keys.stream)))

    def _why_not(self, holder: Holder) -> str:
        if holder.serial in self._revoked():
            return f"the certificate {holder.serial} of {holder.grant.name!r} was revoked"
        holder = self._gate.again(holder)
        if holder.refusal:
            return holder.refusal
        if time.time() >= holder.not_after_s:
            return f"the certificate of {holder.grant.name!r} has expired"
        return why_no_stream(holder.grant)
