"""The checks of a member, against real sockets, threads and processes."""

from __future__ import annotations

import os
import socket
import ssl
import struct
import threading
from contextlib import contextmanager, suppress

import anyio
import anyio.lowlevel
import pytest

from tests.helpers.company import certificate
from tests.voters.here import SOON_S
from trex_paxos.client.holding import probes
from trex_paxos.client.holding.checks import Checker
from trex_paxos.client.holding.health import Outcome, Result
from trex_paxos.client.holding.probes import Command

pytestmark = pytest.mark.anyio
PASSED = Result(Outcome.PASSED)


async def result_of(check, address=None):
    checker = Checker(check, SOON_S, address)
    try:
        return await checker.result()
    finally:
        await checker.close()


@contextmanager
def serving(*handlers):
    """The address of a server that gives its first connections to ``handlers``, one to each."""

    def serve():
        for handle in handlers:
            with suppress(OSError), server.accept()[0] as link:
                handle(link)

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=serve, daemon=True).start()
        yield f"127.0.0.1:{server.getsockname()[1]}"


def sending(answer):
    """A handler that sends ``answer``, and leaves the connection open."""

    def handle(link):
        link.recv(4096)
        link.sendall(answer)
        link.recv(1)

    return handle


EMPTY = b"HTTP/1.1 204 x\r\n\r\n"
ANSWERS = {
    "empty": (b"204 x\r\n\r\n", PASSED),
    "hints": (b"103 x\r\nLink: a\r\n\r\nHTTP/1.1 204 x\r\n\r\n", PASSED),
    "body-hangs": (b"302 x\r\n\r\n", Result(Outcome.NO, "HTTP status 302")),
    "body": (b"503 x\r\n\r\nno\ndisk\x1b", Result(Outcome.NO, "HTTP status 503", "no disk?")),
}


@pytest.mark.parametrize(("answer", "result"), ANSWERS.values(), ids=ANSWERS)
async def test_urls_are_checked_without_a_proxy(monkeypatch, answer, result):
    with serving(sending(b"HTTP/1.1 " + answer)) as place, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{closed.getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "")
        assert await result_of(f"http://{place}/health") == result
        assert await result_of(f"tcp://{place}") == PASSED


@pytest.mark.parametrize("line", ["-ERR sécret", "HTTP/secret 200 x", "HTTP/1.1 secret"])
async def test_an_answer_that_is_not_http_stays_out_of_the_error(line):
    with serving(sending(line.encode() + b"\r\n")) as place:
        result = await result_of(f"http://{place}/")
    assert result.outcome is Outcome.ERROR and result.error.startswith("the answer is not HTTP")
    assert "cret" not in result.error and result.output and result.output in line


@pytest.mark.parametrize(
    ("size", "error"), [(52_400, ""), (52_500, "the answer has over 256 KiB of headers")]
)
async def test_the_headers_of_an_answer_are_limited(size, error):
    headers = b"A: %s\r\n" % (b"a" * size) * 5
    with serving(sending(b"HTTP/1.1 200 x\r\n%s\r\n%s" % (headers, bytes(100_000)))) as place:
        assert (await result_of(f"http://{place}/")).error == error


async def test_a_server_that_closes_without_an_answer_is_named_so():
    with serving(lambda link: link.recv(4096)) as place:
        assert "closed connection without" in (await result_of(f"http://{place}/")).error


TRICKLES = {
    "header": (b"HTTP/1.1 200 x\r\nA: ", b"a"),
    "body": (b"HTTP/1.1 200 x\r\n\r\n", b"a"),
    "interim": (b"", b"HTTP/1.1 100 x\r\n\r\n"),
    "explanation": (b"HTTP/1.1 503 x\r\nTransfer-Encoding: chunked\r\n\r\n", b"0"),
}


@pytest.mark.parametrize(("start", "piece"), TRICKLES.values(), ids=TRICKLES)
async def test_an_answer_that_trickles_blocks_no_later_check(start, piece):
    over = threading.Event()

    def trickle(link):
        link.sendall(start)
        while not over.wait(0.01):
            link.sendall(piece)

    with serving(trickle, *[sending(EMPTY)] * 100) as place:
        checker = Checker(f"http://{place}/", 0.2)
        try:
            assert await checker.result() != PASSED
            with anyio.fail_after(SOON_S):
                while await checker.result() != PASSED:
                    pass
        finally:
            over.set()
            await checker.close()


@pytest.mark.parametrize("scheme", ["tcp", "http"])
async def test_a_connection_to_itself_is_a_closed_port(monkeypatch, scheme):
    link = socket.socket()
    link.bind(("127.0.0.1", 0))
    address = link.getsockname()
    link.connect(address)  # as when the kernel chooses the port that is checked
    monkeypatch.setattr(socket, "create_connection", lambda *_: link)
    place = f"127.0.0.1:{address[1]}"
    assert (await result_of(f"{scheme}://{place}", place)).outcome is Outcome.CLOSED
    socket.create_server(address).close()  # the server can start


async def test_a_server_that_resets_at_once_has_accepted(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as server:
        link = socket.create_connection(server.getsockname())
        with server.accept()[0] as accepted:
            accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        with pytest.raises(ConnectionResetError):
            link.recv(1)
        monkeypatch.setattr(socket, "create_connection", lambda *_: link)
        assert await result_of(f"tcp://127.0.0.1:{server.getsockname()[1]}") == PASSED


@pytest.mark.parametrize(
    ("trusted", "name", "passes"),
    [
        ("root", "127.0.0.1", True),  # Python 3.13's default refuses a root without a key usage
        ("web", "127.0.0.1", True),  # Python 3.11's default needs a root
        ("other", "127.0.0.1", False),
        ("root", "127.0.0.2", False),
    ],
)
async def test_https_has_one_verdict_on_all_pythons(tmp_path, monkeypatch, trusted, name, passes):
    def handle(link):
        with context.wrap_socket(link, server_side=True) as secure:
            sending(EMPTY)(secure)

    certificate(tmp_path, "root")
    certificate(tmp_path, "other")
    web = certificate(tmp_path, "web", "root", f"subjectAltName=IP:{name}")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(web)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / f"{trusted}.crt"))
    with serving(handle) as place:
        result = await result_of(f"https://{place}/")
    assert (result == PASSED) if passes else ("CERTIFICATE_VERIFY_FAILED" in result.error)


async def test_only_the_members_own_port_counts_as_closed():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = closed.getsockname()[1]
        for url in (f"tcp://127.0.0.1:{port}", f"http://127.0.0.1:{port}/health"):
            for address in (f"web:{port}", f"[::1]:{port}", f"http://web:{port}/"):
                assert (await result_of(url, address)).outcome is Outcome.CLOSED
            for address in ("web:1", "web", "[", None):
                assert (await result_of(url, address)).outcome is Outcome.ERROR


@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6])
async def test_host_of_either_family_is_reached_while_its_name_server_hangs(monkeypatch, family):
    name, look_up, answers = f"check-{family:d}.test", socket.getaddrinfo, threading.Event()

    def name_server(host, port, asked=0, *more):
        if host == name:
            answers.wait(2 * SOON_S)
            host = "127.0.0.1" if asked == family else "127.0.0.2"
        return look_up(host, port, 0, *more)

    monkeypatch.setattr(socket, "getaddrinfo", name_server)
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"tcp://{name}:{server.getsockname()[1]}"
        answers.set()
        with anyio.fail_after(SOON_S):
            while await result_of(url) != PASSED:
                pass
        answers.clear()
        assert await result_of(url) == PASSED
        answers.set()


@pytest.mark.parametrize("text", ["", "true", "tcp://a", "http://a:x", "ftp://a", "http://u:p@a"])
def test_other_text_is_refused(text):
    with pytest.raises(ValueError, match="cannot be checked"):
        Checker(text, SOON_S)


async def test_results_of_functions_and_commands():
    assert await result_of(lambda: anyio.sleep(0.001)) == PASSED
    assert await result_of(lambda: False) == Result(Outcome.NO, "the check returned False")
    error = Result(Outcome.ERROR, "ZeroDivisionError: division by zero")
    assert await result_of(lambda: 1 / 0) == error
    assert await result_of(Command("exit 3")) == Result(Outcome.NO, "the command ended with 3")
    assert (await result_of(Command("./no-such-program"))).outcome is Outcome.ERROR


async def test_the_end_of_a_long_output_is_kept():
    result = await result_of(Command("seq 100000; echo full >&2"))
    assert result.output.endswith("99999 100000 full")
    assert len(result.output) <= probes.OUTPUT_BYTES_MAX


async def test_hung_function_has_failed_and_takes_one_thread():
    goes_on, calls = threading.Event(), []
    checker = Checker(lambda: calls.append(1) or goes_on.wait(SOON_S), 0.01)
    for _ in range(5):
        assert "has not ended within 0.01 s" in (await checker.result()).error
    goes_on.set()
    checker.timeout_s = SOON_S
    assert await checker.result() == PASSED
    assert len(calls) == 2


async def test_only_a_url_keeps_its_thread_until_the_end(monkeypatch):
    threads = []

    def note_thread(*_):
        threads.append(threading.current_thread())

    monkeypatch.setattr(probes.Url, "__call__", note_thread)
    for check, is_kept in (("tcp://127.0.0.1:1", True), (note_thread, False)):
        checker = Checker(check, SOON_S)
        assert await checker.result() == await checker.result() == PASSED
        assert (threads[-1] is threads[-2]) == is_kept
        await checker.close()
        threads[-1].join(SOON_S)
        assert not threads[-1].is_alive()


async def test_a_command_that_has_ended_leaves_no_other_process_group(tmp_path):
    os.mkfifo(tmp_path / "began")
    os.mkfifo(pipe := tmp_path / "pipe")
    text = "timeout 60 sh -c '(echo >began; sleep 30; echo alive) >pipe' & cat began"
    async with anyio.create_task_group() as group:
        group.start_soon(result_of, Command(text, tmp_path))
        reader = await anyio.open_file(pipe)
    async with reader:
        assert await reader.read() == ""


async def test_a_command_cannot_report_to_systemd(monkeypatch):
    for name in ("NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID", "OTHER"):
        monkeypatch.setenv(name, name)
    command = Command("echo $NOTIFY_SOCKET $WATCHDOG_USEC $WATCHDOG_PID $OTHER")
    assert (await result_of(command)).output == "OTHER"


@pytest.mark.parametrize("start", ["sh", "timeout 60 sh"])  # which makes its own process group
async def test_hung_command_ends_with_its_children(tmp_path, start):
    os.mkfifo(pipe := tmp_path / "pipe")
    checker = Checker(Command(f"{start} -c '(sleep 30; echo alive) >{pipe}' | cat"), SOON_S)
    async with anyio.create_task_group() as group:
        group.start_soon(checker.result)
        reader = await anyio.open_file(pipe)
        group.cancel_scope.cancel()
    await checker.close()
    async with reader:
        assert await reader.read() == ""
