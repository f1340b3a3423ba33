"""The built-in health checks, which probe a URL or run a command."""

from __future__ import annotations

import asyncio
import errno
import http.client
import io
import os
import socket
import ssl
import struct
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import SplitResult, urlsplit

import anyio

from trex_paxos.client.failure_note import error_text
from trex_paxos.client.holding.health import Outcome
from trex_paxos.core.addresses import is_address
from trex_paxos.runtime.net import resolver
from trex_paxos.runtime.net.sockets import AddressError
from trex_paxos.runtime.processes.shell import kill_group, kill_session, start_shell

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

POLL_S: Final = 0.01
OUTPUT_BYTES_MAX: Final = 1000
READ_BYTES_MAX: Final = 64 << 10
HEADER_BYTES_MAX: Final = 256 << 10
EXPLANATION_S: Final = 0.1
"""For how long a check waits for the body of an answer that has failed by its status."""
INTERIM_ANSWERS_MAX: Final = 16
SHELL_CODE_MIN: Final = 126
"""From this exit code on, the shell could not run the command, or a signal has ended it."""
DEFAULT_PORTS: Final = {"http": 80, "https": 443}
NOT_HTTP: Final = "the answer is not HTTP. Correct the port, or check with tcp:// or a command"


class CheckFailedError(Exception):
    """The text is the whole reason."""

    def __init__(self, text: str, outcome: Outcome = Outcome.ERROR) -> None:
        super().__init__(text)
        self.outcome = outcome


def parse_url(text: str) -> SplitResult:
    """The parts of the URL ``text``. Raises ``ValueError`` if that cannot be checked."""
    with suppress(ValueError):  # of a malformed host or port
        url = urlsplit(text)
        is_plain = text.isascii() and text.isprintable() and " " not in text
        if is_plain and url.hostname and url.port != 0 and url.username is None:
            is_tcp = url.scheme == "tcp" and url.port and url.path in ("", "/")
            if is_tcp or url.scheme in DEFAULT_PORTS:
                return url
    raise ValueError(
        f"{text!r} cannot be checked. Use http://HOST:PORT/PATH, https://HOST:PORT/PATH or "
        "tcp://HOST:PORT, in ASCII, without spaces or a user name"
    )


def _port_of(address: str) -> int:
    """The port of a URL or of HOST:PORT; 0 for any other text."""
    try:
        url = urlsplit(address if "//" in address else f"//{address}")
        return url.port or DEFAULT_PORTS.get(url.scheme, 0)
    except ValueError:
        return 0


def _addresses(host: str) -> Iterator[str]:
    """The addresses of ``host``, which a dead name server does not delay once they are known."""
    try:
        best = resolver.addresses_of(host)
    except AddressError:  # its advice is about the cluster file
        raise CheckFailedError(f"the host name {host} has no address here") from None
    yield from best
    if not is_address(host):  # a server at "localhost" may listen only on IPv6
        name = resolver.name_of(host, only_ipv6=True)
        name.refresh()
        name.wait_blocking(name.patience_s)
        yield from (each for each in name.addresses if each not in best)


def _connection(address: str, port: int, timeout_s: float) -> socket.socket:
    """Connect to a server. If none listens on a high port of this machine, the kernel may choose
    that very port as the source, and so connect the socket to itself."""
    link = socket.create_connection((address, port), timeout_s)
    try:
        if link.getsockname() != link.getpeername():
            return link
    except OSError:  # a server has reset the connection already
        return link
    with link:  # close with a reset, or the port would stay taken for a minute
        link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))


def _tls_context() -> ssl.SSLContext:
    """Trusts what curl trusts. ``create_default_context`` has stricter rules."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_default_certs()
    return context


class _Reader(io.RawIOBase):
    """Reads from ``link`` until ``end_s``. A socket's own timeout begins again with each byte, so
    an answer that trickles would keep the check's thread for ever."""

    def __init__(self, link: socket.socket, end_s: float) -> None:
        self.end_s = end_s
        self.is_in_headers = True
        self._link = link
        self._read_bytes = 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer) -> int:
        if (left_s := self.end_s - time.monotonic()) <= 0:
            raise TimeoutError("timed out")
        if self.is_in_headers:  # one large read must not pass the limit unnoticed
            buffer = memoryview(buffer)[: HEADER_BYTES_MAX - self._read_bytes]
        if self.is_in_headers and self._read_bytes >= HEADER_BYTES_MAX:
            raise CheckFailedError(f"the answer has over {HEADER_BYTES_MAX >> 10} KiB of headers")
        self._link.settimeout(left_s)
        count = self._link.recv_into(buffer)
        self._read_bytes += count
        return count

    def makefile(self, _mode: str) -> io.BufferedReader:
        """This is all that a response needs of a socket."""
        return io.BufferedReader(self)


class _FinalResponse(http.client.HTTPResponse):
    """Skips interim answers, such as 103. The base class skips only 100."""

    def begin(self) -> None:
        super().begin()
        for _ in range(INTERIM_ANSWERS_MAX):
            if not http.client.PROCESSING <= self.status < http.client.OK:
                return
            self.headers = None  # type: ignore[assignment] # as before the first answer
            super().begin()


class Url:
    """The check of the URL ``text``, for the member at ``address``. It uses no proxy and follows no
    redirect: another server's answer says nothing of this one."""

    def __init__(self, text: str, timeout_s: float, address: str | None) -> None:
        self.output = b""
        """The beginning of the last answer."""
        self._url = parse_url(text)
        self._host = self._url.hostname or ""
        self._port = _port_of(text)
        self._is_members_port = self._port == _port_of(address or "")
        self._timeout_s = timeout_s
        self._tls = _tls_context() if self._url.scheme == "https" else None

    def __call__(self) -> None:
        """Check once. This blocks."""
        self.output = b""
        end_s = time.monotonic() + self._timeout_s
        with self._connect() as link:
            if self._url.scheme == "tcp":
                with suppress(OSError):
                    link.shutdown(socket.SHUT_RDWR)  # a process forked just now has the socket too
            else:
                self._get(link, end_s)

    def _connect(self) -> socket.socket:
        errors = []
        for address in _addresses(self._host):
            try:
                return _connection(address, self._port, self._timeout_s)
            except OSError as error:
                errors.append(error)
        if self._is_members_port and isinstance(errors[0], ConnectionRefusedError):
            raise CheckFailedError(error_text(errors[0]), Outcome.CLOSED)
        raise errors[0]

    def _get(self, link: socket.socket, end_s: float) -> None:
        url = self._url
        connection = http.client.HTTPConnection(self._host, self._port)
        connection.default_port = DEFAULT_PORTS[url.scheme]  # which the header Host leaves out
        if self._tls:
            link = self._tls.wrap_socket(link, server_hostname=self._host)
        connection.sock = link
        target = (url.path or "/") + (f"?{url.query}" if url.query else "")
        with closing(connection):
            connection.request("GET", target, headers={"Connection": "close", "User-Agent": "trex"})
            self._read_answer(_Reader(link, end_s))

    def _read_answer(self, reader: _Reader) -> None:
        with _FinalResponse(reader) as response:  # type: ignore[arg-type] # see makefile
            try:
                response.begin()
            except http.client.RemoteDisconnected:  # a BadStatusLine too, but without a line
                raise
            except (http.client.BadStatusLine, http.client.UnknownProtocol) as error:
                # All readers of the ring see the error, so the server's text is only the output.
                self.output = str(error).encode("latin-1")[:OUTPUT_BYTES_MAX]
                raise CheckFailedError(NOT_HTTP) from None
            reader.is_in_headers = False
            if not http.client.OK <= response.status < http.client.MULTIPLE_CHOICES:
                with suppress(OSError, http.client.HTTPException):
                    reader.end_s = time.monotonic() + EXPLANATION_S
                    self.output = response.read1(OUTPUT_BYTES_MAX)
                raise CheckFailedError(f"HTTP status {response.status}", Outcome.NO)
            body = response.read(READ_BYTES_MAX)  # a server may hang in the middle of it
            self.output = body[:OUTPUT_BYTES_MAX]


class Command:
    """A check that passes if the shell's command ``text``, run in ``folder``, ends with 0."""

    def __init__(self, text: str, folder: Path | None = None) -> None:
        self.output = b""
        """The end of what the last run has printed, also if that hangs."""
        self._text = text
        self._folder = folder

    async def __call__(self) -> None:
        """Check once. Only a process that has detached itself stays behind."""
        self.output = b""
        process = start_shell(self._text, self._folder, subprocess.PIPE)
        assert process.stdout is not None
        loop, pipe = asyncio.get_running_loop(), process.stdout.fileno()
        try:
            os.set_blocking(pipe, False)
            loop.add_reader(pipe, self._read, pipe)
            code = await _exit_code(process)
            self._read(pipe)
        finally:
            has_writers = loop.remove_reader(pipe)
            if has_writers or process.poll() is None:
                kill_session(process)
            else:  # the usual case is spared the search through all processes of the machine
                kill_group(process)
            process.stdout.close()
            await _exit_code(process)
        if code:
            outcome = Outcome.NO if 0 < code < SHELL_CODE_MIN else Outcome.ERROR
            raise CheckFailedError(f"the command ended with {code}", outcome)

    def _read(self, pipe: int) -> None:
        with suppress(BlockingIOError):
            if data := os.read(pipe, READ_BYTES_MAX):
                self.output = (self.output + data)[-OUTPUT_BYTES_MAX:]
            else:
                asyncio.get_running_loop().remove_reader(pipe)


async def _exit_code(process: subprocess.Popen[bytes]) -> int:
    while (code := process.poll()) is None:
        await anyio.sleep(POLL_S)
    return code
