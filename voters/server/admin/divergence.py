"""Detects when this voter's command results or state differ from those of the other voters.

``core.monitoring.comparison`` does the comparing. This module sends and receives its messages, logs
the alert, and passes the findings to the voter's status.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from trex_paxos.core.machine import METADATA, OWN_MACHINE
from trex_paxos.core.monitoring.alarms import divergence_advice, divergence_words
from trex_paxos.core.monitoring.comparison import VoterComparison
from trex_paxos.core.paxos.state import Config, Receive, State
from trex_paxos.core.replica import name_of
from trex_paxos.core.wire.messages import ChainReport, Divergence
from trex_paxos.voters.logs import log
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.server.status import StatusReporter


class DivergenceWatch:
    """One voter's comparison with the other voters. ``send_to_all`` sends a message to each of
    them.
    """

    def __init__(
        self,
        config: Config,
        replica: Replica,
        report: StatusReporter,
        send_to_all: Callable[[ChainReport], None],
    ) -> None:
        self._voter = config.voter
        self._report = report
        self._send_to_all = send_to_all
        self._machine = name_of(replica.machine)
        replica.hashes.restored = replica.applied  # a replay, too, may give another state
        self._comparison: Final = VoterComparison(
            (config.voter, config.incarnation),
            replica.hashes,
            states_count=self._machine != OWN_MACHINE,
            hides_state=self._machine != METADATA,
        )
        self.outvoted_by: Final = self._comparison.outvoted_by

    def tell(self, state: State) -> None:
        """Send the other voters the log's running hash at the newest checkpoint slot, this voter's
        hashes of results and state, and the findings of the comparison. Call this whenever there is
        a new hash, and once a second: messages may be lost, and between elections this is the only
        message by which followers know that they reach each other.
        """
        self._use_voters(state)
        self._update()
        marks = state.chain_marks
        slot, chain = marks[-1] if marks else (0, b"")
        fingerprints = self._comparison.fingerprints()
        self._send_to_all(ChainReport(slot, chain, fingerprints, self._comparison.compared()))

    def hear(self, state: State, event: Receive, report: ChainReport) -> None:
        """Compare the hashes of results and state in another voter's ``report`` with this voter's.
        ``event`` identifies the sender. A report without hashes is ignored.
        """
        if report.fingerprints is not None:
            self._use_voters(state)
            sender = event.sender, event.incarnation
            self._comparison.hear(sender, event.boot, report.fingerprints, report.compared)
            self._update()

    def _use_voters(self, state: State) -> None:
        self._comparison.use_voters(state.eras.now.disks if state.eras is not None else ())

    def _update(self) -> None:
        self._comparison.compare()
        found, before = self._comparison.divergence(), self._report.divergence
        self._report.divergence = found
        self._report.agreed = self._comparison.agreed()
        self._report.compared = self._comparison.so_far()
        if found != before:
            self._log(found)

    def _log(self, found: Divergence | None) -> None:
        if found is None:
            log(logging.INFO, "voter.divergence.ended", voter=self._voter)
            return
        log(
            logging.WARNING if found.only_bytes else logging.ERROR,
            "voter.snapshot.differs" if found.only_bytes else "voter.divergence.found",
            voter=self._voter,
            slot=found.since,
            why=f"Voter {self._voter} {divergence_words(found)}",
            advice=divergence_advice(found, self._voter, self._machine),
        )
