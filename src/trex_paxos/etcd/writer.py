"""The client with which an endpoint writes. It follows the files of its credentials."""

from __future__ import annotations

import logging
import os
import time
from pathlib import Path
from typing import Final

import anyio
import anyio.abc

from trex_paxos.core.access import Holder
from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.credentials import CERTIFICATE_FILE
from trex_paxos.core.monitoring.vitals import EtcdState
from trex_paxos.etcd.store.errors import LOG
from trex_paxos.etcd.store.keyspace import Keyspace
from trex_paxos.runtime.certificate_expiry import Expiry
from trex_paxos.runtime.credentials import Credentials
from trex_paxos.runtime.logs import log_event
from trex_paxos.voters.driver.driver import open_driver

LOOK_S: Final = 1.0
"""Interval between checks for new credentials, in seconds."""


class EtcdWriter:
    """Keeps a driver with the newest usable credentials of ``folder`` in ``keyspace``."""

    def __init__(self, keyspace: Keyspace, cluster: ClusterConfig, folder: Path) -> None:
        self.holder: Holder | None = None
        """The certificate of the driver."""
        self._keyspace = keyspace
        self._cluster = cluster
        self._folder = folder
        self._files: Credentials | None = None
        self._trouble: str | None = None
        """Why the folder could not be used at the last check; "": it has no certificate."""
        self._expiry = Expiry(LOG, {})
        self._replaced = anyio.Event()
        self._over = anyio.Event()

    @property
    def state(self) -> EtcdState:
        """Whether the endpoint can write."""
        holder = self.holder
        if holder is None:
            return EtcdState.BAD_CREDENTIALS if self._trouble else EtcdState.ONLY_READS
        if time.time() >= holder.not_after_s or holder.serial in self._keyspace.listener.revoked():
            return EtcdState.BAD_CREDENTIALS
        is_reader = holder.grant.role in ("reader", "listener")
        return EtcdState.ONLY_READS if is_reader else EtcdState.SERVES

    async def run(
        self, *, task_status: anyio.abc.TaskStatus[None] = anyio.TASK_STATUS_IGNORED
    ) -> None:
        """Follow the folder until :meth:`stop`. It has started after the first look."""
        async with anyio.create_task_group() as drivers:
            await self._look(drivers)
            task_status.started()
            while await self._pause(LOOK_S):
                await self._look(drivers)
            self._replaced.set()

    def stop(self) -> None:
        """Close the driver and its session."""
        self._over.set()

    async def _pause(self, pause_s: float) -> bool:
        """Wait, but not beyond :meth:`stop`. Returns whether to go on."""
        with anyio.move_on_after(pause_s):
            await self._over.wait()
        return not self._over.is_set()

    async def _look(self, drivers: anyio.abc.TaskGroup) -> None:
        try:
            self._files = self._files or Credentials(self._folder, self._cluster.cluster_id_bytes)
            self._files.refresh()
            holder = self._files.holder
            if holder != self.holder:
                await drivers.start(self._drive)
                log_event(LOG, logging.INFO, "etcd.credentials.read", {"serial": holder.serial})
                self.holder = holder
        except ConfigError as error:
            self._files = None
            self._refused(error)
        else:
            self._trouble = None
        if self.holder is not None:
            self._expiry.look(self.holder)

    def _refused(self, error: ConfigError) -> None:
        why = str(error) if os.path.lexists(self._folder / CERTIFICATE_FILE) else ""
        if why and why != self._trouble:
            log_event(LOG, logging.ERROR, "etcd.credentials.refused", {"why": why})
        elif why != self._trouble and self.holder is None:
            fields: dict[str, object] = {
                "why": f"{self._folder} has no credentials, so etcd's clients can only read",
                "advice": "To let them write, run `trex cert issue --role writer etcd`, and copy "
                "the new folder there. No restart is needed",
            }
            log_event(LOG, logging.WARNING, "etcd.credentials.missing", fields)
        self._trouble = why

    async def _drive(self, *, task_status: anyio.abc.TaskStatus[None]) -> None:
        """Run a new driver until the next has replaced it, and its own calls have ended."""
        keyspace = self._keyspace
        cluster = self._cluster if keyspace.driver is None else keyspace.driver.cluster
        async with open_driver(cluster, self._folder) as keyspace.driver:
            self._replaced.set()
            replaced = self._replaced = anyio.Event()
            task_status.started()
            await replaced.wait()
            await self._pause(keyspace.request_s)
