"""Parses the addresses of listeners' ports, and verifies the server that responds at each.

A watch accepts three kinds of server certificate:

- A certificate from this cluster that may receive the stream is accepted at any address, because
  its owner has all the data anyway.
- A writer's certificate from this cluster, such as an etcd endpoint's, is accepted for the hosts
  that it lists.
- A certificate that belongs to no cluster is accepted for the hosts that it lists, if this machine
  trusts it.

Any other certificate from the cluster belongs to an application, which must not be able to pose as
a listener.
"""

from __future__ import annotations

import asyncio
import os
import re
import ssl
import time
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias
from urllib.parse import urlsplit

from trex_paxos.core.access import SCHEME, Grant, holder_of
from trex_paxos.core.addresses import is_loopback
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.credentials import AUTHORITY_FILE, CERTIFICATE_FILE, why_not_good
from trex_paxos.core.request_errors import Unauthorized
from trex_paxos.runtime.aio.daemon_threads import call_in_thread
from trex_paxos.runtime.identity.credentials import (
    Credentials,
    TlsFault,
    date,
    own_files,
    tls_fault,
    tls_trouble,
)
from trex_paxos.runtime.net.tls_streams import open_plain, open_tls
from trex_paxos.runtime.system.files import read_regular, text_of

VARIABLE: Final = "TREX_VIA"
_UNIX: Final = "unix:"
_FORMS: Final = "https://HOST:PORT, http://127.0.0.1:PORT or unix:PATH"
_CLUSTER: Final = re.compile(SCHEME.encode() + rb"://((?:[0-9a-f]{2})+)/")

Via: TypeAlias = str | Iterable[str] | None
Streams: TypeAlias = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class PortAddress(NamedTuple):
    """Where a listener serves. ``text`` is what the user wrote. ``path`` is the path of a unix
    socket if there is no ``port``, and else the prefix that a proxy wants before each path."""

    text: str
    path: str
    host: str = "localhost"
    port: int = 0
    is_tls: bool = False

    @property
    def authority(self) -> str:
        """The value of the header ``Host``."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}" if self.port else host


def addresses_of(via: Via) -> tuple[PortAddress, ...]:
    """Parse ``via``, or else TREX_VIA. Commas separate addresses, and in the variable spaces too.
    Raises :class:`ConfigError` if there is no address, or an invalid one."""
    if via is None:
        via = os.environ.get(VARIABLE, "").split()
    texts = [via] if isinstance(via, str) else via
    words = [word.strip() for text in texts for word in text.split(",") if word.strip()]
    if not words:
        raise ConfigError(
            f"a watch needs the HTTP or etcd port of a listener. Pass `via` or set {VARIABLE}: "
            f"{_FORMS}"
        )
    return tuple(map(_address, dict.fromkeys(words)))


def _address(text: str) -> PortAddress:
    wrong = ConfigError(f"{text!r} is not the address of a listener's port. Write {_FORMS}")
    if text.startswith(_UNIX):
        if text == _UNIX or not text.isprintable():
            raise wrong
        return PortAddress(text, str(Path(text.removeprefix(_UNIX)).absolute()))
    try:
        url = urlsplit(text if "://" in text else f"//{text}")
        host, port = url.hostname or "", url.port
        host.encode("idna")
    except ValueError:
        raise wrong from None
    if port is None:
        port = {"http": 80, "https": 443}.get(url.scheme)
    is_plain = re.fullmatch(r"[!-~]+", text) and not re.search("[@?#]", text)
    if not (host and port and is_plain) or url.scheme not in ("", "http", "https"):
        raise wrong
    is_here = host == "localhost" or is_loopback(host)
    if url.scheme == "http" and not is_here:
        raise ConfigError(
            f"{text}: a watch on another machine's listener requires TLS. Use https://"
        )
    return PortAddress(text, url.path.rstrip("/"), host, port, url.scheme == "https" or not is_here)


def _cluster_of(folder: Path) -> bytes:
    """The id of the cluster that the certificate in ``folder`` names, so that no cluster file is
    needed. Empty if the certificate cannot be read or names no cluster."""
    with suppress(OSError, ValueError):  # Credentials says what is wrong with the file
        text = text_of(read_regular(folder / CERTIFICATE_FILE)[0])
        if found := _CLUSTER.search(ssl.PEM_cert_to_DER_cert(text.strip())):
            return _id_in(found)
    return b""


def _id_in(found: re.Match[bytes]) -> bytes:
    return bytes.fromhex(found[1].decode())


class PortDialer:
    """Opens connections to listeners' ports, with the credentials in ``folder``. Only TLS needs
    credentials. Raises :class:`ConfigError`."""

    def __init__(self, folder: Path | None) -> None:
        self._cluster_id = _cluster_of(folder) if folder else b""
        self._credentials = Credentials(folder, self._cluster_id) if folder else None

    @property
    def grant(self) -> Grant | None:
        """What the client's certificate allows; None if the client has no certificate."""
        return self._credentials.grant if self._credentials else None

    async def connect(self, address: PortAddress) -> Streams:
        """Connect to ``address``, and return the reader and the writer. Raises ``OSError`` if
        connecting fails; :class:`ConfigError` if the server is not to be trusted; and Unauthorized
        if the client's own certificate has expired."""
        if not address.port:
            return await asyncio.open_unix_connection(address.path)
        if not address.is_tls:
            return await open_plain(address.host, address.port)
        held = self._credentials
        assert held is not None
        with suppress(ConfigError):  # in the middle of a renewal the old files stay in use
            held.refresh()
        if why := why_not_good(held.holder, time.time(), date):
            raise Unauthorized(why)
        grant = None
        with suppress(ssl.SSLCertVerificationError):  # the certificate may be an operator's own
            streams, grant = await _handshake(address, held.client, self._cluster_id, only=held)
            if grant is not None and grant.has_stream:
                return streams
            streams[1].transport.abort()
        if _is_good_for_its_hosts(grant):
            try:
                context = await call_in_thread(partial(_by_host_name, held.folder))
                streams, grant = await _handshake(address, context, self._cluster_id)
            except ssl.SSLCertVerificationError as error:
                raise ConfigError(_why_untrusted(error, address, grant)) from error
            if _is_good_for_its_hosts(grant):
                return streams
            streams[1].transport.abort()
        assert grant is not None
        raise ConfigError(
            f"its certificate belongs to {grant.name!r} ({grant.role}), which is not a listener. "
            "Check the address. An etcd endpoint needs the role writer"
        )


def _is_good_for_its_hosts(grant: Grant | None) -> bool:
    """True if a server's certificate may be trusted for the hosts that it names: it belongs to no
    cluster (``grant`` is None), or is a writer's, as that of an etcd endpoint may be."""
    return grant is None or grant.role == "writer"


async def _handshake(
    address: PortAddress,
    context: ssl.SSLContext,
    cluster_id: bytes,
    only: Credentials | None = None,
) -> tuple[Streams, Grant | None]:
    """A TLS connection, and what the server's certificate allows; None if the server's certificate
    belongs to no cluster. Raises :class:`ConfigError` if the certificate is of another cluster than
    ``cluster_id``, and ``SSLCertVerificationError`` if it is not of the authority of ``only``."""
    reader, writer = await open_tls(address.host, address.port, context)
    session: ssl.SSLObject = writer.get_extra_info("ssl_object")
    shown = session.getpeercert(binary_form=True) or b""
    if only is not None and not only.has_issued(shown, session.get_verified_chain()):
        writer.transport.abort()
        raise ssl.SSLCertVerificationError
    try:
        # A certificate of another authority names no cluster. Its ca.pem then decides alone.
        named = _CLUSTER.search(shown)
        grant = holder_of(shown, cluster_id or _id_in(named)).grant if named else None
    except ConfigError:
        writer.transport.abort()
        raise
    return (reader, writer), grant


def _by_host_name(folder: Path) -> ssl.SSLContext:
    """A context that trusts the authorities of this machine and of the cluster, for the hosts that
    a certificate names."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # The common name is the name of a holder, not of a host.
    context.hostname_checks_common_name = False
    context.load_default_certs()
    context.load_verify_locations(folder / AUTHORITY_FILE)
    own = own_files(folder)
    context.load_cert_chain(folder / own.certificate, folder / own.key)
    return context


def _why_untrusted(
    error: ssl.SSLCertVerificationError, address: PortAddress, grant: Grant | None
) -> str:
    if grant is not None:
        return (
            f"its certificate belongs to {grant.name!r} ({grant.role}), and does not name the host "
            f"{address.host}. If it is an etcd endpoint, use a host that it names, or issue it "
            f"again with `--for-etcd --host {address.host}`"
        )
    if tls_fault(error) is not TlsFault.UNTRUSTED:
        return tls_trouble(error)
    reason = error.verify_message.rstrip(".")
    return (
        f"its certificate is not of this cluster, and is not trusted for {address.host} "
        f"({reason}). Check the address. To trust your own CA, set SSL_CERT_FILE"
    )
