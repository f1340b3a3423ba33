"""The client with which an endpoint writes, and whether it can."""

from __future__ import annotations

import time
from pathlib import Path

from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.monitoring.vitals import EtcdState
from trex_paxos.listeners.etcd.store.keyspace import Keyspace
from trex_paxos.listeners.writes.writer import FolderWriter


class EtcdWriter(FolderWriter):
    """Keeps a driver with the newest usable credentials of ``folder`` in ``keyspace``."""

    def __init__(self, keyspace: Keyspace, cluster: ClusterConfig, folder: Path) -> None:
        super().__init__(keyspace, keyspace.listener, cluster, folder, "etcd", "etcd's clients")
        self._keyspace = keyspace

    @property
    def state(self) -> EtcdState:
        """Whether the endpoint can write."""
        holder = self.holder
        if holder is None:
            return EtcdState.BAD_CREDENTIALS if self._trouble else EtcdState.ONLY_READS
        if time.time() >= holder.not_after_s or holder.serial in self._keyspace.listener.revoked():
            return EtcdState.BAD_CREDENTIALS
        if holder.grant.role in ("reader", "listener"):
            return EtcdState.ONLY_READS
        return EtcdState.CUT_OFF if self.is_cut_off() else EtcdState.SERVES
