"""Opens the listening sockets for HTTP, and decides whether a socket needs TLS or bearer tokens.

The voter or listener process opens the sockets and keeps them open, while its child process serves
the requests. Clients that connect while the child is restarting therefore wait instead of being
refused.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

import msgspec

from trex_paxos.core.addresses import is_loopback, split_port
from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.runtime.http.credentials import Tls, Tokens
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.net.resolver import address_of
from trex_paxos.runtime.net.sockets import server_socket
from trex_paxos.runtime.net.unix import private_socket, remove_own
from trex_paxos.runtime.system.paths import is_dir

UNIX: Final = "unix:"
BACKLOG: Final = 512
"""Maximum number of connections waiting to be accepted."""
_HOST_AND_PORT: Final = r"(?P<host>[a-z0-9_.-]+|\[[0-9a-f:.]+\])(:[0-9]{1,5})?"


class Callers(msgspec.Struct, frozen=True):
    """Whom else a port admits: the values of ``--client-ca`` and ``--users``, of the port's own
    ``--http-insecure`` or ``--etcd-insecure``, and of ``--client-cert-auth``."""

    client_ca: str = ""
    users: str = ""
    is_insecure: bool = False
    needs_certificate: bool = False

    def is_plain(self, sock: socket.socket) -> bool:
        """True if other machines can reach ``sock`` without TLS."""
        return self.is_insecure and not is_local(sock)


class HttpOptions(msgspec.Struct, frozen=True):
    """The values of ``--http``, ``--health``, ``--http-token``, ``--http-certificate``,
    ``--http-allow-host`` and ``--http-allow-origin``."""

    http: str = ""
    health: str = ""
    token: Path | None = None
    certificate: Path | None = None
    hosts: tuple[str, ...] = ()
    origins: tuple[str, ...] = ()
    callers: Callers = Callers()


class Site(msgspec.Struct, frozen=True):
    """The HTTP settings passed to the child process: the sockets as file descriptors (-1: none),
    the ``host`` to serve on ("": a unix socket), and the further ``hosts`` and ``origins`` that
    requests may name."""

    fd: int = -1
    host: str = ""
    health: int = -1
    token: str = ""
    certificate: str = ""
    hosts: tuple[str, ...] = ()
    origins: tuple[str, ...] = ()
    callers: Callers = Callers()

    @property
    def fds(self) -> tuple[int, ...]:
        """The file descriptors that the child inherits."""
        return tuple(fd for fd in (self.fd, self.health) if fd >= 0)


@contextmanager
def bound(options: HttpOptions, cluster: ClusterConfig, credentials: Path) -> Iterator[Site]:
    """Open the sockets of ``options`` for the duration of the block, and yield their descriptors
    with the server's settings. ``credentials`` is the node's credentials folder. Raises
    :class:`ConfigError` if an option or a file is invalid, or an address cannot be listened on."""
    with ExitStack() as stack:
        site = Site(
            token=str(options.token or ""),
            certificate=str(options.certificate or ""),
            hosts=tuple(allowed_host("--http-allow-host", each) for each in options.hosts),
            origins=tuple(map(_allowed_origin, options.origins)),
            callers=options.callers,
        )
        if options.http:
            sock, host = stack.enter_context(listening("--http", options.http))
            site = msgspec.structs.replace(site, fd=sock.fileno(), host=host)
            proofs(site, sock, cluster, credentials)  # fail now, and once, not in the child
        if options.health:
            sock, _ = stack.enter_context(listening("--health", options.health))
            site = msgspec.structs.replace(site, health=sock.fileno())
        yield site


def proofs(
    site: Site, sock: socket.socket, cluster: ClusterConfig, credentials: Path
) -> tuple[Tokens | None, Tls | None]:
    """The bearer tokens and TLS settings for serving ``site`` on ``sock``, each None if not used.
    TLS is used if a certificate is named, or if other machines can reach the socket and the
    operator has not allowed plain text. Raises :class:`ConfigError` for unusable tokens or
    certificates, and for a certificate on a Unix socket."""
    tokens = Tokens(Path(site.token)) if site.token else None
    certificate = Path(site.certificate) if site.certificate else None
    if certificate is None and (is_local(sock) or site.callers.is_insecure):
        return tokens, None
    if sock.family == socket.AF_UNIX:
        raise ConfigError(
            "--http-certificate cannot be used with a Unix socket. It is for a port that other "
            "machines or users connect to"
        )
    client_ca = site.callers.client_ca
    if certificate is not None and is_dir(certificate):
        try:
            named = Credentials(certificate, cluster.cluster_id_bytes)
        except ConfigError as error:
            why = str(error).replace("--credentials or TREX_CREDENTIALS", "--http-certificate")
            raise ConfigError(why) from error
        return tokens, Tls(named, None, "--http", client_ca, is_named=True)
    own = Credentials(credentials, cluster.cluster_id_bytes)
    return tokens, Tls(own, certificate, "--http", client_ca)


def is_local(sock: socket.socket) -> bool:
    """True if only this machine can connect to ``sock``."""
    return sock.family == socket.AF_UNIX or is_loopback(sock.getsockname()[0])


def is_exposed(option: str, address: str) -> bool:
    """True if other machines can connect to ``address``, on which ``option`` listens."""
    where = _parsed(option, address)
    try:
        return not isinstance(where, Path) and not is_loopback(address_of(where[0]))
    except OSError:  # listening there fails, and says why
        return True


def allowed_host(option: str, text: str) -> str:
    """The host name or address in ``text``, in lower case and without a port. ``text`` is a value
    of the command-line ``option`` that allows a host. Raises :class:`ConfigError` unless ``text``
    is one name or address."""
    found = re.fullmatch(_HOST_AND_PORT, text.lower())
    if found is None:
        raise ConfigError(
            f"{option} {text}: expected one host name or address, such as trex.example.com"
        )
    return found["host"].strip("[]")


def _allowed_origin(text: str) -> str:
    """A value of ``--http-allow-origin``, in the form that browsers send. Raises
    :class:`ConfigError` unless the value is the scheme and host of one site, with an optional
    port."""
    found = re.fullmatch(rf"(?P<scheme>https?)://{_HOST_AND_PORT}/?", text.lower())
    if found is None:
        raise ConfigError(
            f"--http-allow-origin {text}: expected the scheme and host of one site, without a "
            "path, such as https://trex.example.com"
        )
    usual_port = ":443" if found["scheme"] == "https" else ":80"
    return found[0].removesuffix("/").removesuffix(usual_port)


def _parsed(option: str, address: str) -> Path | tuple[str, int]:
    if address.startswith(UNIX) and address != UNIX:
        return Path(address.removeprefix(UNIX))
    found = split_port(address)
    if found is None:
        raise ConfigError(
            f"{option} {address}: expected HOST:PORT, such as 127.0.0.1:8270 or [::1]:8270, or "
            "unix:PATH"
        )
    return found


@contextmanager
def listening(option: str, address: str) -> Iterator[tuple[socket.socket, str]]:
    """Listen on ``address``, the value of the command-line ``option``. Yields the socket and the
    host ("": a unix socket). Raises :class:`ConfigError` if the address is invalid or cannot be
    listened on."""
    where, inode = _parsed(option, address), 0
    try:
        if isinstance(where, Path):
            sock, inode = private_socket(where, BACKLOG)
        else:
            sock = server_socket(address_of(where[0]), where[1], BACKLOG)
    except OSError as error:
        raise ConfigError(
            f"{option} {address}: cannot listen on this address: {error.strerror or error}"
        ) from error
    try:
        yield sock, "" if isinstance(where, Path) else where[0]
    finally:
        if isinstance(where, Path):
            remove_own(where, inode)
        sock.close()
