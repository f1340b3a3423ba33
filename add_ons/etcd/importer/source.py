"""A client for the JSON gateway of a running etcd, with etcdctl's options for TLS and users.

The client repeats a request after a broken connection, so use it only for requests that change
nothing.
"""

from __future__ import annotations

import asyncio
import re
import ssl
from pathlib import Path
from typing import Final, NamedTuple, TypeVar
from urllib.parse import urlsplit

import msgspec

from trex_paxos.client.watch.addresses import PortAddress
from trex_paxos.client.watch.exchange import LongAnswerError, PortExchange, failure_in
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.net.tls_streams import open_tls

T = TypeVar("T")

SILENCE_S: Final = 30.0
"""The minimum timeout for etcd's next byte, in seconds. etcd builds a whole answer before sending
anything.
"""
ANSWER_BYTES_MAX: Final = 32 << 20
TRIES: Final = 3
_OLD_TOKEN: Final = ("invalid auth token", "revision of auth store is old")
_GATEWAY: Final = (
    "The import needs etcd's JSON gateway, which etcdctl does not use. If etcd has "
    "--listen-client-http-urls, give that address. Give a member's address, not that of a gRPC "
    "proxy. etcd must run with --enable-grpc-gateway"
)
_GATEWAY_CERTIFICATE: Final = (
    "Its JSON gateway cannot reach etcd itself. The gateway shows etcd's --cert-file as a client, "
    "so that must be valid for clients too (clientAuth), and come from the --trusted-ca-file. "
    "Restart one member with such a certificate, and give its address"
)
_ADVICE: Final = {
    "user name is empty": "It has users. Give --user root",
    "permission denied": "Give a --user that may read every key, such as root",
    "authentication failed": "Check --user and its password",
    "CommonName": "With users, etcd's JSON gateway takes only a certificate without a common name "
    "(CN). Give such a --cert, and --user",
    "has been compacted": "It was compacted during the copy. Run the same command again",
    "Not Found": _GATEWAY,
    "page not found": _GATEWAY,
    "gRPC": _GATEWAY,
}
"""Advice for the user, by a substring of etcd's error."""


class EtcdError(ConfigError):
    """etcd cannot be read. ``refusal`` is etcd's own error text; empty if there is none."""

    def __init__(self, message: str, refusal: str = "") -> None:
        super().__init__(message)
        self.refusal: Final = refusal


class EtcdAccess(NamedTuple):
    """Where etcd is, and etcdctl's options of the same names."""

    url: str
    cacert: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    insecure_skip_tls_verify: bool = False
    user: str = ""
    password: str = ""


class _Token(msgspec.Struct):
    token: str


class EtcdSource:
    """One connection to etcd, which is opened on demand. The methods raise :class:`EtcdError`. Make
    one request at a time, and call :meth:`close` at the end.
    """

    def __init__(self, access: EtcdAccess, deadline_s: float = SILENCE_S) -> None:
        self.url: Final = access.url
        self._access = access
        self._address = _address_of(access)
        self.authority: Final = self._address.authority
        self._context = _context_of(access) if self._address.is_tls else None
        self._deadline_s = deadline_s
        self._port: PortExchange | None = None

    def close(self) -> None:
        """Close the connection. The next request opens a new one."""
        if self._port is not None:
            self._port.close()
            self._port = None

    async def call(self, path: str, request: dict[str, object], kind: type[T]) -> T:
        """The answer to ``request`` at ``/v3/PATH``, as a ``kind``. Bytes are base64 both ways.
        Raises ``LongAnswerError`` above ANSWER_BYTES_MAX, and ``EtcdError`` if etcd refuses or
        cannot be reached."""
        return self._decoded(await self._ask(path, request, is_stream=False), kind)

    async def first_of(self, path: str, request: dict[str, object], kind: type[T]) -> T:
        """Like :meth:`call`, for the first line of a stream. :meth:`next_of` reads the further
        lines. :meth:`close` ends the stream.
        """
        return self._decoded(await self._ask(path, request, is_stream=True), kind)

    async def next_of(self, kind: type[T]) -> T:
        """The next line of the stream that :meth:`first_of` began, as a ``kind``. Raises
        ``EtcdError`` if the line cannot be read."""
        assert self._port is not None
        try:
            return self._decoded(await self._port.line(), kind)
        except (OSError, ConfigError) as error:
            raise self._unreachable(error) from error

    async def _ask(self, path: str, request: dict[str, object], *, is_stream: bool) -> bytes:
        tries = 0
        while True:
            tries += 1
            try:
                port = self._port or await self._connect()
                await self._begin(port, path, request)
                return await (port.line() if is_stream else port.body(ANSWER_BYTES_MAX))
            except LongAnswerError:
                self.close()
                raise
            except EtcdError as error:
                self.close()
                if tries == TRIES or not error.refusal.endswith(_OLD_TOKEN):
                    raise
            except (OSError, ConfigError) as error:
                self.close()
                if tries == TRIES or isinstance(error, TimeoutError):
                    raise self._unreachable(error) from error

    async def _connect(self) -> PortExchange:
        host, number = self._address.host, self._address.port
        async with asyncio.timeout(self._deadline_s):
            if self._context is None:
                streams = await asyncio.open_connection(host, number)
            else:
                streams = await open_tls(host, number, self._context)
        port = self._port = PortExchange(self._address, streams, max(self._deadline_s, SILENCE_S))
        # Without this header, etcd may take the name in its own certificate for the user.
        port.headers["accept"] = "application/json"
        if self._access.user:
            await self._log_in(port)
        return port

    async def _log_in(self, port: PortExchange) -> None:
        login: dict[str, object] = {"name": self._access.user, "password": self._access.password}
        try:
            await self._begin(port, "auth/authenticate", login)
        except EtcdError as error:
            if error.refusal.endswith("authentication is not enabled"):
                return  # as etcdctl does
            raise
        token = self._decoded(await port.short_body(), _Token).token
        if not re.fullmatch(r"[!-~]+", token):
            raise self._no_etcd()
        port.headers["authorization"] = token

    async def _begin(self, port: PortExchange, path: str, request: dict[str, object]) -> None:
        if (status := await port.ask(f"/v3/{path}", request)) == 200:
            return
        body = await port.short_body()
        refusal = failure_in(body).message or body.decode(errors="replace").strip()
        refusal = refusal[:300] or f"HTTP status {status}"
        advice = self._advice_for(status, refusal)
        raise EtcdError(f"etcd at {self.url} answers {refusal!r}. {advice}", refusal)

    def _advice_for(self, status: int, refusal: str) -> str:
        for part, advice in _ADVICE.items():
            if part in refusal:
                return advice
        # The gateway's words for its own connection differ by version, and from try to try.
        if status == 503 and self._context and "etcdserver:" not in refusal:
            return _GATEWAY_CERTIFICATE
        if status in (404, 405, 415):
            return _GATEWAY
        return "Check it with `etcdctl endpoint health`, and run the same command again"

    def _decoded(self, data: bytes, kind: type[T]) -> T:
        try:
            # Etcd sends numbers as strings.
            return msgspec.json.decode(data, type=kind, strict=False)
        except (ValueError, RecursionError) as error:
            raise self._no_etcd() from error

    def _no_etcd(self) -> EtcdError:
        return EtcdError(
            f"{self.url} does not answer as etcd 3.4 or newer does. Check the address. {_GATEWAY}"
        )

    def _unreachable(self, error: Exception) -> EtcdError:
        if isinstance(error, ConfigError):
            return self._no_etcd()
        if isinstance(error, ssl.SSLCertVerificationError):
            return EtcdError(
                f"The certificate of etcd at {self.url} is not trusted: "
                f"{error.verify_message.rstrip('.')}. Give its authority with --cacert, and a host "
                "that it names"
            )
        why = "it does not answer" if isinstance(error, TimeoutError) else str(error)
        advice = "whether it needs https://"
        if self._context is not None:
            advice = "whether it needs http://, or another --cert and --key"
        if not isinstance(error, ConnectionRefusedError):
            advice += f". If etcdctl works there, the port may serve only gRPC. {_GATEWAY}"
        return EtcdError(
            f"etcd at {self.url} cannot be read: {why or 'it closed the connection'}. Check the "
            f"address, and {advice}"
        )


def _address_of(access: EtcdAccess) -> PortAddress:
    """Parse etcd's address. As in etcdctl, an address without a scheme uses TLS if an option for
    TLS is given. Raises ``EtcdError`` for an invalid address."""
    text = access.url
    # The message leaves out the given address, which may hold a password.
    wrong = EtcdError(
        "--from-etcd takes the address of one member, as http://HOST:PORT or https://HOST:PORT"
    )
    try:
        url = urlsplit(text if "://" in text else f"//{text}")
        host, port = url.hostname or "", url.port
        host.encode("idna")
    except ValueError:
        raise wrong from None
    is_plain = re.fullmatch(r"[!-~]+", text) and not re.search("[@?#,]", text)
    if not (host and port and is_plain) or url.scheme not in ("", "http", "https"):
        raise wrong
    has_options = bool(access.cacert or access.cert or access.insecure_skip_tls_verify)
    is_tls = url.scheme == "https" if url.scheme else has_options
    return PortAddress(text, url.path.rstrip("/"), host, port, is_tls)


def _context_of(access: EtcdAccess) -> ssl.SSLContext:
    # Not create_default_context, which refuses certificates that etcdctl
    # accepts.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # As etcdctl does, trust an authority that is no root.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if access.insecure_skip_tls_verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    try:
        if access.cacert:
            context.load_verify_locations(access.cacert)
        else:
            context.load_default_certs()
    except OSError as error:
        raise EtcdError(
            f"--cacert {access.cacert} cannot be read: {error.strerror}. Give a file in PEM"
        ) from error
    try:
        if access.cert:
            context.load_cert_chain(access.cert, access.key)
    except OSError as error:
        raise EtcdError(
            f"--cert {access.cert} and its --key cannot be read: {error.strerror}. Give a "
            "certificate and its key, in PEM"
        ) from error
    return context
