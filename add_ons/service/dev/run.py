"""The service of ``trex dev``: the voters, the buckets, fault reports, and a sample call."""

from __future__ import annotations

import asyncio
import json
import logging
from contextlib import suppress
from typing import Final, TextIO

from trex_paxos.cli.dev.run import START_S, DevCluster, DevFailedError, DevService
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.machine import SERVICE_PREFIX
from trex_paxos.core.request_errors import TrexError
from trex_paxos.runtime.output.logs import event_of, fields_of
from trex_paxos.service import ServiceError
from trex_paxos.service.definition.service import load_service, service_of
from trex_paxos.service.shards.groups import find_groups, open_groups
from trex_paxos.service.shards.mover import Mover

STATE_EVENT: Final = "service.state.unrestorable"
"""The event with which a voter reports that a command has left a state that cannot be restored."""
SAMPLES: Final = {"str": "a", "int": 1, "float": 1.5, "bool": True, "date": "2030-05-01"}
"""Arguments for the call that is printed, by the names of their types."""


class ServiceInDev(DevService):
    """The class that ``path`` names as ``MODULE:CLASS``.

    With ``check_state``, the voters check the state after each command. Raises
    :class:`ConfigError`.
    """

    def __init__(self, path: str, *, check_state: bool) -> None:
        try:
            self._service = service_of(load_service(path))
        except ServiceError as error:
            raise ConfigError(f"--service: {error}") from error
        self.path = path
        self.name = self._service.name
        self.voter_module = "trex_paxos.service.dev.voter" if check_state else "trex_paxos.voters"

    def prepare(self, cluster: DevCluster) -> None:
        """Assign the buckets if the class is sharded.

        Raises :class:`DevFailedError` if a request to the voters fails.
        """
        if self._service.keys:
            asyncio.run(_take_buckets(cluster))

    def log_handler(self) -> logging.Handler:
        """A handler that also shows a fault of the state."""
        return _Warnings()

    def sample_call(self) -> str:
        """The ``trex`` command for a query without arguments, or else for listing all methods."""
        methods = self._service.methods.values()
        plain = (each for each in methods if not (each.is_command or each.parameters))
        return " ".join(("call", *(each.name for each in plain))[:2])

    def sample_post(self) -> tuple[str, str]:
        """The path and the curl options of a sample request over HTTP.

        The sample is a query that a new instance answers without an exception, or else a request
        for the document that lists all methods.
        """
        for method in sorted(self._service.methods.values(), key=lambda each: len(each.required)):
            with suppress(Exception):  # a type has no sample, or the method raises
                given = {
                    name: SAMPLES[method.parameters[name].name] for name in sorted(method.required)
                }
                if not method.is_command:
                    kinds = {name: codec.kind for name, codec in method.parameters.items()}
                    made = {name: kinds[name].made(it, is_json=True) for name, it in given.items()}
                    method.function(self._service.cls(), **made)
                    return f"service/{method.name}", f" -d '{json.dumps(given)}'"
        return "openapi.json", ""


async def _take_buckets(cluster: DevCluster) -> None:
    """Give ``cluster`` all buckets, unless it has joined the groups of a sharded service
    already.
    """
    files = find_groups(cluster.config_path, cluster.credentials())
    async with open_groups(files, SERVICE_PREFIX, START_S) as groups:
        try:
            if not (await groups[0].ask()).table.founders:
                await Mover(groups, START_S).init()
        except TrexError as error:
            raise DevFailedError(f"the voters did not get their buckets: {error}") from error


class _Warnings(logging.StreamHandler[TextIO]):
    """Shows events as lines of text, and a fault of the state as a paragraph. Each voter reports
    that fault, so only the first report is shown."""

    _has_shown_fault = False

    def emit(self, record: logging.LogRecord) -> None:
        if event_of(record) != STATE_EVENT:
            super().emit(record)
        elif not self._has_shown_fault:
            self._has_shown_fault = True
            print(
                f"\n{fields_of(record)['why']}\nCalls go on, but no snapshot or backup can be made "
                "of this state. Correct the class, and start again with new data.\n",
                file=self.stream,
                flush=True,
            )
