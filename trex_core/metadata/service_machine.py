"""Lets voters and listeners run a service without depending on the add-on that implements services.

A *service* is a user's class that is replicated through the same log as TRex's built-in state. This
module defines the abstract class for a service's state machine, and the add-on
``trex_paxos.service`` implements it. Voters and listeners use the machine only through this class,
so you can read their code without reading the add-on.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping

from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.wire.messages import ServiceFigures


class BaseServiceMachine(MetadataMachine, ABC):
    """The metadata machine, together with an instance of a user's class."""

    cls: type
    """The user's class."""
    service_level: int
    """The level that the service has reached, independent of the cluster's feature level."""
    service_level_known: int
    """The highest level that the class knows."""
    interface: frozenset[int]
    """Hashes of the commands, arguments and fields that the class knows, for other voters."""
    replies: dict[int, bytes]
    """By slot, what a leader sends to the caller in place of the result."""

    @property
    @abstractmethod
    def warnings(self) -> tuple[str, ...]:
        """The current warnings about the class, for ``trex status`` and ``trex doctor``."""

    @abstractmethod
    def report_warnings_to(self, report: Callable[[str], None]) -> None:
        """Give ``report`` the current warnings, and each later one when it arises."""

    @abstractmethod
    def why_too_new(self, command: bytes, lacking: Mapping[int, frozenset[int]]) -> str:
        """Why a call that :meth:`why_no_call` has accepted would stop another voter; "" if no voter
        would stop. ``lacking`` has, by voter, what that voter's class lacks of
        :attr:`interface`."""

    @abstractmethod
    def figures(self, size: tuple[int, int]) -> ServiceFigures:
        """The counts of all methods, for the metrics. ``size`` is the bytes of the encoded state,
        and the slot at which they were counted. No code of the user's runs."""

    @abstractmethod
    def figures_page(self, size: tuple[int, int], now_s: float) -> ServiceFigures | None:
        """Like :meth:`figures`, but with only the next few methods, which fit into a tip (a voter's
        heartbeat to the listeners). None if the previous page was taken too recently."""
