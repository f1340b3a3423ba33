"""Named rings, on the client's side: creating, listing and deleting them."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from trex_paxos.client import do, when
from trex_paxos.client.base import BaseClient, Rows, unknown_ring
from trex_paxos.client.driver.connection_state import clock_s
from trex_paxos.client.threaded import Threaded, blocking
from trex_paxos.core.levels import NODES_LEVEL, RINGS_LEVEL, STAMPS_LEVEL
from trex_paxos.core.machine import OWN_MACHINE
from trex_paxos.core.metadata.commands import (
    TXN_OPERATIONS_MAX,
    Done,
    Reason,
    RingInfo,
    RingList,
    RingPage,
)
from trex_paxos.core.metadata.plans import FETCHED_PREFIX
from trex_paxos.core.metadata.rings.specs import (
    PREFIX,
    key_fault,
    key_of,
    name_fault,
)
from trex_paxos.core.request_errors import Rejected, TrexError, Unauthorized


class Rings:
    """The rings of the cluster. Get an instance from :attr:`Client.rings`."""

    def __init__(self, client: BaseClient) -> None:
        self._client = client

    async def create(
        self,
        name: str,
        *,
        prefix: str,
        replicas: int | None = None,
        spread: str | None = None,
        tokens_per_weight: int | None = None,
        min_current: int | None = None,
        remove_after_s: int | None = None,
        report_after_ms: int | None = None,
        deadline_s: float | None = None,
    ) -> Done:
        """Create a named ring, which consists of the members whose ids start with ``prefix``.

        Create the ring before any such member joins. For example:

            await client.rings.create("sessions", prefix="sessions/", replicas=2)
            await client.join("sessions/a", address="10.0.0.9:6379")
            placement = await client.owner("user:42", ring="sessions")
            assert placement.replicas == ("sessions/a",)

        - ``replicas``: how many members own each key.
        - ``min_current``, ``remove_after_s``, ``report_after_ms``: settings for the nodes of a data
          store.

        A named ring needs feature level 5. ``min_current``, ``remove_after_s`` and
        ``spread="balanced"`` need level 7, and ``report_after_ms`` needs level 8.

        Raises :class:`Rejected` with the reason ``exists``, ``invalid``, ``quota`` or ``level``.
        The reason is also ``invalid`` if members with the prefix already exist.
        """
        _check_name(name)
        if not isinstance(prefix, str):
            raise TypeError(f"prefix must be str, not {prefix!r:.100}")
        given = {
            PREFIX: "".join(prefix),  # `str` would give the name of an enum, not its text
            "replication_factor": replicas,
            "spread": spread,
            "tokens_per_weight": tokens_per_weight,
            "min_current": min_current,
            "remove_after_s": remove_after_s,
            "report_after_ms": report_after_ms,
        }
        values = {key_of(name, part): str(each) for part, each in given.items() if each is not None}
        for key, value in values.items():
            if fault := key_fault(key, value, STAMPS_LEVEL):
                raise Rejected(Reason.INVALID, f"{key}: {fault}")
        ends_s = self._ends_s(deadline_s)
        try:
            result = await self._client.txn(
                compare=[when.config(key_of(name, PREFIX), exists=False)],
                then=[do.put(key, value) for key, value in values.items()],
                deadline_s=deadline_s,
            )
        except Rejected as error:
            level, subject = RINGS_LEVEL, "Named rings need"
            why = "would compute different owners for keys"
            if report_after_ms is not None:
                level, subject = STAMPS_LEVEL, "The setting report_after_ms needs"
                why = "do not know it"
            elif spread == "balanced":
                level, subject = NODES_LEVEL, 'The spread "balanced" needs'
            elif min_current is not None or remove_after_s is not None:
                level, subject = NODES_LEVEL, "The settings for nodes need"
                why = "do not know them"
            if await self._lacks_level(level, ends_s):
                raise Rejected(
                    Reason.LEVEL,
                    f"{subject} feature level {level}, because older versions {why}. Upgrade all "
                    "voters and listeners (`trex upgrade` lists them), then run "
                    "`trex upgrade raise`",
                ) from error
            raise _of_ring(error, f"The ring {name} was not created") from error
        if not result.held:
            raise Rejected(Reason.EXISTS, f"The ring {name} exists. `trex ring list` shows it")
        return Done(result.slot)

    async def delete(self, name: str, *, deadline_s: float | None = None) -> Done:
        """Delete a named ring and its settings.

        Raises :class:`Rejected` with the reason ``not_found`` if there is no such ring, or
        ``invalid`` if it still has members.
        """
        _check_name(name)
        ends_s = self._ends_s(deadline_s)
        left_behind = await self._keys_of_nodes(name, deadline_s)
        try:
            result = await self._client.txn(
                compare=[when.config(key_of(name, PREFIX), exists=True)],
                then=[do.delete_all(key_of(name)), *map(do.delete_all, left_behind)],
                deadline_s=deadline_s,
            )
        except Rejected as error:
            if await self._lacks_level(RINGS_LEVEL, ends_s):
                raise unknown_ring(name) from error
            raise _of_ring(error, f"The ring {name} was not deleted") from error
        if not result.held:
            raise unknown_ring(name)
        return Done(result.slot)

    async def _keys_of_nodes(self, name: str, deadline_s: float | None) -> Sequence[str]:
        """The keys left behind by nodes of the ring ``name`` whose join was cut short. These keys
        would affect a later ring with the same prefix."""
        client = self._client
        # A client that may not read the keys may not delete them either.
        with suppress(Unauthorized):
            if prefix := await client.get(key_of(name, PREFIX), deadline_s=deadline_s):
                keys = await client.list(FETCHED_PREFIX + prefix.value, deadline_s=deadline_s)
                found = [each.key for each in keys if each.key.endswith(("@holder", "@fault"))]
                return found[: TXN_OPERATIONS_MAX - 1]
        return ()

    def _ends_s(self, deadline_s: float | None) -> float:
        return clock_s() + (self._client.driver.deadline_s if deadline_s is None else deadline_s)

    async def _lacks_level(self, level: int, ends_s: float) -> bool:
        """True if the cluster is known to be below the feature ``level``. The reason of a rejection
        does not show the level: the reason differs with the level and the leader's version. False
        if no leader is found by the time ``ends_s``."""
        try:
            leader = await self._client.driver.find_leader(ends_s - clock_s())
        except TrexError:
            return False
        return leader.level < level and leader.machine != OWN_MACHINE

    async def list(
        self, *, linearizable: bool = True, deadline_s: float | None = None
    ) -> Rows[RingInfo]:
        """The rings whose members this client may read, sorted by name. The default ring is named
        ""."""
        client = self._client
        page, slot = await client._ask(RingList(), deadline_s, linearizable=linearizable)  # noqa: SLF001
        assert isinstance(page, RingPage)
        return Rows(slot, page.rings)


def _check_name(name: str) -> None:
    if not isinstance(name, str):
        raise TypeError(f"name must be str, not {name!r:.100}")
    if fault := name_fault(name):
        raise Rejected(Reason.INVALID, f"{name!r:.100} cannot be a named ring: {fault}")


def _of_ring(error: Rejected, what: str) -> Rejected:
    """``error`` without the position in the transaction, which the caller did not write. The text
    ``what`` takes the place of that position."""
    if not error.detail.startswith("then["):
        return error
    return Rejected(error.reason, f"{what}: {error.detail.partition(': ')[2]}")


class BlockingRings:
    """As :class:`Rings`, for threaded programs. Get an instance from
    :attr:`BlockingClient.rings`."""

    def __init__(self, client: Threaded[BaseClient]) -> None:
        self.client: Final = client

    def _target(self) -> tuple[Threaded[BaseClient], Rings]:
        return self.client, Rings(self.client.client)

    create = blocking(Rings.create)
    delete = blocking(Rings.delete)
    list = blocking(Rings.list)
