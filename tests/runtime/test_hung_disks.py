"""Credentials and a port's files on a disk that hangs."""

from __future__ import annotations

import io
import logging
import os
import ssl
import threading
from contextlib import ExitStack
from functools import partial
from types import SimpleNamespace

import pytest

from tests.helpers.command import trex_user
from tests.helpers.company import Issued, replaced
from tests.helpers.credentials import folder, issue
from tests.helpers.hung_disk import hanging
from tests.helpers.waiting import SOON_S, until
from tests.runtime.secured import logged, tls_of
from tests.voters.archive.scenes import CONFIG
from trex_paxos.core.access import Grant
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.aio import disk_calls
from trex_paxos.runtime.aio.disk_calls import DiskPoll, StalledError, ask_disk, stalled_paths
from trex_paxos.runtime.http.binding import listening
from trex_paxos.runtime.http.certificates import Ceiling
from trex_paxos.runtime.http.credentials import Tokens
from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.runtime.http.logins import Logins
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.processes.shell import start_shell
from trex_paxos.voters import connect, open_driver

TOKEN = "a-token-of-enough-characters"
CLUSTER = CONFIG.cluster_id_bytes


def test_a_hung_call_takes_one_thread_and_is_reported_once(tmp_path, monkeypatch, caplog):
    caplog.set_level(logging.INFO, "trex.disk")
    monkeypatch.setattr(disk_calls, "STALL_S", 0)
    with hanging(tmp_path) as hung:
        for _ in range(20):
            assert DiskPoll(tmp_path)(tmp_path.stat, "old") == "old"
            with pytest.raises(StalledError, match="does not answer"):
                ask_disk(tmp_path, tmp_path.stat)
        assert len(until(lambda: hung)) == 1
        until(lambda: tmp_path in stalled_paths())
    assert ask_disk(tmp_path, tmp_path.is_dir) and tmp_path not in stalled_paths()
    (stalled,) = logged(caplog, "process.disk.stalled")
    assert str(tmp_path) in stalled["why"]
    assert logged(caplog, "process.disk.resumed") == [{"path": str(tmp_path)}]


def test_calls_to_an_ordinary_disk_share_a_thread(tmp_path):
    assert len({ask_disk(tmp_path / str(each), threading.get_native_id) for each in range(50)}) == 1


def test_a_disk_that_is_always_late_is_heard_by_a_poll_only(tmp_path, monkeypatch):
    monkeypatch.setattr(disk_calls, "BRIEF_S", 0)
    monkeypatch.setattr(disk_calls, "PATIENT_S", 0)
    poll, answers = DiskPoll(tmp_path), threading.Semaphore(0)
    slow = partial(answers.acquire, timeout=SOON_S)
    assert poll(slow, None) is None
    answers.release()
    until(lambda: poll(slow, None))
    answers.release()
    may_end = threading.Event()
    with pytest.raises(StalledError):
        ask_disk(tmp_path / "asked", partial(may_end.wait, SOON_S))
    may_end.set()
    monkeypatch.undo()
    assert ask_disk(tmp_path / "asked", lambda: "new") == "new"


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_fork_has_its_own_threads(tmp_path):
    ask_disk(tmp_path, tmp_path.stat)
    if not (child := os.fork()):
        os._exit(DiskPoll(tmp_path)(lambda: 0, 1))
    assert os.waitpid(child, 0)[1] == 0


@pytest.mark.parametrize("only_reads", [False, True])
def test_the_last_good_credentials_stay_until_the_folder_answers(only_reads, monkeypatch):
    monkeypatch.setattr("trex_paxos.runtime.http.certificates.LOOK_S", 0)
    grant = Grant(f"hung-{only_reads}", "writer")
    own = Credentials(issue(CONFIG, grant), CLUSTER)
    ceiling, before = Ceiling(own.folder, CLUSTER, lambda: None), own.holder
    issue(CONFIG, limited := Grant(grant.name, "writer", ("app/",)))
    with hanging(own.folder, [(io, "open")]) if only_reads else hanging(own.folder) as hung:
        for _ in range(3):
            assert not own.refresh() and own.holder == before and not own.are_files_refused
            assert own.context_trusting(ssl.PROTOCOL_TLS_SERVER, ()) is None
            assert ceiling() == grant
        assert len(until(lambda: hung)) == 1
    assert own.refresh() and own.grant == ceiling() == limited
    assert not own.refresh()


def test_new_write_credentials_count_after_50_ms_and_are_not_looked_for_earlier(monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: now_s)
    monkeypatch.setattr("trex_paxos.runtime.http.certificates.time", clock)
    grant, now_s = Grant("narrowed", "writer"), 100.0
    ceiling = Ceiling(issue(CONFIG, grant), CLUSTER, lambda: None)
    assert ceiling() == grant
    issue(CONFIG, limited := Grant(grant.name, "writer", ("app/",)))
    now_s += 0.049
    assert ceiling() == grant
    now_s += 0.002
    assert ceiling() == limited


def test_tokens_on_a_hung_disk_admit_nobody(tmp_path):
    (file := tmp_path / "tokens").write_text(TOKEN)
    file.chmod(0o600)
    tokens = Tokens(file)
    assert tokens.have(f"Bearer {TOKEN}")
    with hanging(tmp_path):
        assert not tokens.have(f"Bearer {TOKEN}")
    assert tokens.have(f"Bearer {TOKEN}")


def test_users_on_a_hung_disk_admit_nobody(tmp_path):
    assert trex_user(tmp_path / "users", "add ann --role reader", "secret\n").exit_code == 0
    users = Logins(tmp_path / "users", "--http")
    with hanging(tmp_path), pytest.raises(RefusedError, match="--users file"):
        users.named("ann")
    assert users.named("ann")


def test_a_port_keeps_its_certificate_but_no_authority_of_a_hung_disk(tmp_path):
    replaced(tmp_path / "ca", Issued("root").pem)
    tls = tls_of(Issued("server").write(tmp_path / "server.pem"), tmp_path / "ca")
    before = tls.context
    with hanging(tmp_path):
        tls.refresh()
        assert tls.context is before and not tls.authorities.trusted()
    tls.refresh()
    assert tls.context is not before and tls.authorities.trusted()


def test_a_socket_in_a_hung_folder_delays_no_exit(tmp_path):
    with ExitStack() as stack:
        stack.enter_context(listening("--run-dir", f"unix:{tmp_path}/s"))
        with hanging(tmp_path):
            stack.close()
    assert not (tmp_path / "s").exists()


def test_no_command_starts_in_a_hung_folder(tmp_path):
    with hanging(tmp_path), pytest.raises(OSError, match="does not answer"):
        start_shell("true", tmp_path, 2)


@pytest.mark.parametrize("opener", [connect, open_driver])
@pytest.mark.parametrize("hangs", ["credentials", "cluster file"])
async def test_a_client_is_opened_without_blocking_the_loop(opener, hangs, tmp_path, monkeypatch):
    monkeypatch.setattr(disk_calls, "STALL_S", 0)
    own, file = folder(CONFIG), tmp_path / "cluster.toml"
    cluster, place = (CONFIG, own) if hangs == "credentials" else (file, file)
    with hanging(place), pytest.raises(ConfigError, match="does not answer"):
        async with opener(cluster, own, deadline_s=0.01):
            pass
