"""The schema of the agent's TOML configuration. The manual's list of keys is generated from these
types.

The keys of ``[members.NAME]`` and ``[files.NAME]`` mirror the flags of ``trex members join`` and
``trex render``.
"""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Annotated, Final, NamedTuple, TypeAlias

from msgspec import Meta, Struct

from trex_paxos.agent.render.options import FileOptions, as_keys
from trex_paxos.client.holding.checks import Check, Checker
from trex_paxos.client.holding.health import Rules
from trex_paxos.client.holding.options import Options
from trex_paxos.client.holding.probes import Command
from trex_paxos.client.locks import TTL_MS
from trex_paxos.client.marked import (
    CHECK_FAILURES,
    CHECK_INTERVAL_S,
    CHECK_TIMEOUT_S,
    LINGER_S,
)
from trex_paxos.core.addresses import is_address, is_loopback, split_port, why_no_host, with_port
from trex_paxos.core.metadata.commands import WEIGHT_MAX, MemberJoin

TTL_S_MIN: Final = 2
"""A lease must outlast the start of the next program at a reload."""
DAY_S: Final = 86400.0
DOMAIN_CHARS_MAX: Final = 200
"""The target of an SRV record must fit below a domain."""

# Each float is a time in seconds. The extras of ``Annotated`` are for ``reading``.
Shell: TypeAlias = Annotated[str, "shell"]
Url: TypeAlias = Annotated[str, "url"]
Time: TypeAlias = Annotated[float, Meta(gt=0)]
Weight: TypeAlias = Annotated[int, Meta(ge=1, le=WEIGHT_MAX)]
Count: TypeAlias = Annotated[int, Meta(ge=1)]


class TopTable(Struct, frozen=True):
    """The keys above the first table."""

    http: str = ""
    """Where to serve lookups, `/readyz` and `/metrics`: a loopback HOST:PORT, or unix:PATH."""
    http_insecure: bool = False
    """Also serve keys and changes at a loopback `http` port, which every local user can call."""
    http_write: str = ""
    """A unix:PATH that also takes writes, locks and registrations, with the agent's permissions."""
    store: str = ""
    """The store's directory. Query it with `trex sql --dir`, since `http` serves no SQL."""
    history: int | str = "auto"
    """How much history to store: `"all"`, `"none"`, a slot count or a size. `"auto"` is 2GiB."""
    name: str = "agent-${HOSTNAME}"
    """The name that `trex listeners` shows."""

    def __post_init__(self) -> None:
        # The import takes a while, and at a reload nobody renews the leases meanwhile.
        if self.history not in ("auto", "all", "none"):
            from trex_paxos.listeners.options import ListenerOptions, store_limits

            store_limits(ListenerOptions(history=self.history))


class DnsTable(Struct, frozen=True):
    """The keys of ``[dns]``."""

    listen: tuple[str, ...] = ("127.0.0.1:8600",)
    """The addresses to listen on, over UDP and TCP. Non-loopback addresses require `allow`."""
    allow: tuple[str, ...] = ()
    """Other networks that may send queries, such as `["172.17.0.0/16"]`."""
    domains: tuple[str, ...] = ("trex.internal",)
    """The domains to serve. The longest match wins."""
    ttl: float = 0.0
    """How long an answer may be cached, in whole seconds. Keep it below each `linger`."""
    zone: str = ""
    """The zone that `near` lookups prefer."""

    def __post_init__(self) -> None:
        for key in ("listen", "domains"):
            if not getattr(self, key):
                raise ValueError(f"{key}: the list is empty. Set a value, or omit the key")
        if self.ttl % 1 or self.ttl > DAY_S:
            raise ValueError(
                'ttl: the value must be a whole number of seconds, up to one day, such as "2s"'
            )
        for network in self.allow:
            try:
                ip_network(network)
            except ValueError as error:
                raise ValueError(f"allow: {error}. List networks such as 10.1.0.0/16") from error
        for address in self.listen:
            if fault := self._why_not_listen(address):
                raise ValueError(f"listen: {address!r} {fault}")
        for domain in self.domains:
            if why_no_host(domain) or is_address(domain) or len(domain) > DOMAIN_CHARS_MAX:
                raise ValueError(
                    f"domains: {domain!r} is not a valid domain. Use a name such as trex.internal, "
                    f"with at most {DOMAIN_CHARS_MAX} characters"
                )

    def _why_not_listen(self, address: str) -> str:
        host, _ = split_port(address) or ("", 0)
        if not is_address(host) or why_no_host(host) or ip_address(host).is_multicast:
            return (
                "is not a usable IP address with a port. Use a value such as 127.0.0.1:8600 or "
                "[::1]:8600"
            )
        if ip_address(host).is_unspecified:
            return (
                "is a wildcard address, so replies could be sent from a different address than the "
                "one queried. List each address separately"
            )
        if not (is_loopback(host) or self.allow):
            return "is not a loopback address. Set `allow` to the networks that may send queries"
        return ""

    def addresses(self) -> list[str]:
        """Each address of ``listen`` once, in one spelling, by which a reload finds its sockets."""
        parts = filter(None, map(split_port, self.listen))
        return [with_port(*each) for each in dict.fromkeys(parts)]


class MemberTable(Struct, frozen=True):
    """The keys of ``[members.NAME]``."""

    id: str
    """The member's id, which no other machine may use."""
    ring: str = ""
    """The member waits to join until this ring exists and covers its id."""
    address: str = ""
    """Where other programs reach the server."""
    zone: str = ""
    """Where the server runs."""
    weight: Weight = 1
    """The member's relative share of the keys."""
    attribute: dict[str, str] = {}
    """Metadata, such as `{ version = "2" }`."""
    token: tuple[int, ...] = ()
    """Explicit ring positions. By default, they are derived from the id and weight."""
    ttl: Annotated[float, Meta(ge=TTL_S_MIN)] = TTL_MS / 1000
    """How long the member's lease lasts without renewal."""
    check: Url = ""
    """A health check URL: `http://`, `https://` or `tcp://HOST:PORT`."""
    check_command: Shell = ""
    """A health check command, which must exit with status 0."""
    check_interval: Time = CHECK_INTERVAL_S
    """How often the check runs."""
    check_timeout: Time = CHECK_TIMEOUT_S
    """How long a check may take."""
    check_failures: Count = CHECK_FAILURES
    """How many consecutive failures take the member down."""
    strict: bool = False
    """Never route to this member while it is down, even if most of its ring is down."""
    grace: Time = 0.0
    """How long the member keeps its place in the ring after the agent stops or crashes."""
    linger: float = LINGER_S
    """How long `unlist` waits for traffic to move elsewhere."""

    def __post_init__(self) -> None:
        if self.check and self.check_command:
            raise ValueError(
                "a member can have only one health check. Remove either check or check_command"
            )
        if self.strict and self.grace:
            raise ValueError(
                "a strict member cannot have a grace period. Remove either strict or grace"
            )
        rules = self.check_interval, self.check_timeout, self.check_failures, self.strict
        has_rules = rules != (CHECK_INTERVAL_S, CHECK_TIMEOUT_S, CHECK_FAILURES, False)
        if has_rules and not (self.check or self.check_command):
            raise ValueError(
                "strict, check_interval, check_timeout and check_failures require check or "
                "check_command"
            )

    def options(self, folder: Path) -> Options:
        """The options of the member's holder. A command runs in ``folder``."""
        check: Check = Command(self.check_command, folder) if self.check_command else self.check
        join = MemberJoin(
            self.id,
            address=self.address or None,
            zone=self.zone or None,
            weight=self.weight,
            attributes=self.attribute,
            tokens=tuple(sorted(self.token)) or None,
        )
        return Options(
            join=join,
            ttl_ms=round(self.ttl * 1000),
            checker=Checker(check or _passes, self.check_timeout if check else DAY_S, self.address),
            check_interval_s=self.check_interval if check else DAY_S,
            check_timeout_s=self.check_timeout,
            rules=Rules(self.check_failures, self.strict),
            grace_s=self.grace or None,
            linger_s=self.linger,
            wait=False,
            deadline_s=None,
            on_joined=None,
            on_lost=None,
            on_event=None,
        )


async def _passes() -> None:
    """The check of a member that has none, so that it can be unlisted like any other."""


class FileTable(Struct, frozen=True):
    """The keys of ``[files.NAME]``."""

    template: str
    """The Jinja2 template."""
    to: str
    """The file to keep up to date."""
    check: Shell = ""
    """A command that tests the new file, `$TREX_FILE`, before it replaces the old one."""
    then: Shell = ""
    """A command to run after each change. It is retried until it succeeds."""
    allow_empty: bool = False
    """Write an empty text, and list an empty ring as empty instead of keeping its last members."""
    var: dict[str, str] = {}
    """Template variables, such as `{ zone = "${ZONE}" }`."""
    pause: float = 0.0
    """The minimum time from one run of `then` to the next change."""
    deadline: Time = 30.0
    """The timeout for `check` and `then`."""

    def options(self, folder: Path) -> FileOptions:
        """The options of the file's renderer. Paths are relative to ``folder``."""
        return FileOptions(
            template=folder / self.template,
            to=folder / self.to,
            check=self.check or None,
            then=self.then or None,
            allow_empty=self.allow_empty,
            var=self.var,
            pause_s=self.pause,
            deadline_s=self.deadline,
            folder=folder,
            spell=as_keys,
        )


class MemberSettings(NamedTuple):
    """One member. ``digest`` is a hash of what its table sets, the same in every version."""

    options: Options
    ring: str | None
    digest: str


class Settings(Struct):
    """The settings from all of an agent's files."""

    name: str
    http: str = ""
    http_insecure: bool = False
    http_write: str = ""
    store: Path | None = None
    history: int | str = "auto"
    dns: DnsTable | None = None
    members: dict[str, MemberSettings] = {}
    files: dict[str, FileOptions] = {}
    places: dict[str, str] = {}
    """For error messages: the file that sets each key, table, id and path, which must be unique."""
    digest: str = ""
    """A hash of the settings in all files."""

    def has_tables(self) -> bool:
        """False if the agent would have no member, no file and no DNS."""
        return bool(self.members or self.files or self.dns)

    def must_be_heard(self) -> bool:
        """True if the tools should warn when this agent stops reporting.

        An agent with DNS and members relies on its members' alerts instead, so that a lost spot
        machine does not fail ``trex doctor``. Members that are drained, or unlisted by name, raise
        no alert. If it has no other members, such an agent's silence appears only as a note.
        """
        return bool(self.files or (self.dns and not self.members))

    def dns_sockets(self) -> list[str]:
        """The keys of the sockets of DNS in a handover, such as "udp:127.0.0.1:8600"."""
        addresses = self.dns.addresses() if self.dns else []
        return [f"{protocol}:{each}" for each in addresses for protocol in ("udp", "tcp")]
