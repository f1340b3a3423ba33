"""The checks of a member, against real sockets, threads and processes."""

from __future__ import annotations

import os
import socket
import threading
from contextlib import contextmanager

import anyio
import anyio.lowlevel
import pytest

from tests.voters.here import SOON_S
from trex_paxos.voters.client.holding import probes
from trex_paxos.voters.client.holding.checks import Checker
from trex_paxos.voters.client.holding.health import Outcome, Result
from trex_paxos.voters.client.holding.probes import Command

pytestmark = pytest.mark.anyio
PASSED = Result(Outcome.PASSED)


async def result_of(check, address=None):
    checker = Checker(check, SOON_S, address)
    try:
        return await checker.result()
    finally:
        await checker.close()


@contextmanager
def answering(answer):
    """The address of a server that sends ``answer`` once, and leaves the connection open."""

    def serve():
        with server.accept()[0] as link:
            link.recv(4096)
            link.sendall(b"HTTP/1.1 " + answer)
            link.recv(1)

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=serve, daemon=True).start()
        yield f"127.0.0.1:{server.getsockname()[1]}"


ANSWERS = {
    "empty": (b"204 x\r\n\r\n", PASSED),
    "hints": (b"103 x\r\nLink: a\r\n\r\nHTTP/1.1 204 x\r\n\r\n", PASSED),
    "body-hangs": (b"302 x\r\n\r\n", Result(Outcome.NO, "HTTP status 302")),
    "body": (b"503 x\r\n\r\nno\ndisk\x1b", Result(Outcome.NO, "HTTP status 503", "no disk?")),
}


@pytest.mark.parametrize(("answer", "result"), ANSWERS.values(), ids=ANSWERS)
async def test_urls_are_checked_without_a_proxy(monkeypatch, answer, result):
    with answering(answer) as place, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{closed.getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "")
        assert await result_of(f"http://{place}/health") == result
        assert await result_of(f"tcp://{place}") == PASSED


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


async def test_hung_command_ends_with_its_children(tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    checker = Checker(Command(f"(sleep 30; echo alive) >{pipe} & wait"), SOON_S)
    async with anyio.create_task_group() as group:
        group.start_soon(checker.result)
        reader = await anyio.open_file(pipe)
        group.cancel_scope.cancel()
    await checker.close()
    async with reader:
        assert await reader.read() == ""
