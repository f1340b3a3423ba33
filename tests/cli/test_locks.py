"""``trex lock``, ``trex elect`` and ``trex locks``, as real processes with a real voter."""

# ruff: noqa: F811 - fixtures are imported
import os
import pty
import re
import select
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

import pytest

from tests.cli.clusters import client  # noqa: F401
from tests.helpers import waiting
from tests.helpers.command import Ran
from tests.voters.here import SOON_S
from trex_paxos.cli import common
from trex_paxos.cli.wrapper.job import LOST

TREX = (str(Path(sys.executable).with_name("trex")),)
LOCK = (*TREX, "lock", "l")
COUNTER = """
import os, signal
numbers = signal.valid_signals() - {signal.SIGCHLD, signal.SIGCONT}
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
print("ready", flush=True)
while (got := signal.sigtimedwait(numbers, 100)) and got.si_signo != signal.SIGRTMAX:
    print("got", got.si_signo, flush=True)
"""
"""A command that prints each signal that it gets. SIGRTMAX, which is delivered last, ends it."""
STUBBORN = "setsid sh -c 'trap \"echo term\" TERM; echo $$; for n in $(seq 999); do sleep .1; done'"
"""A process that leaves the session, prints its id, and goes on after SIGTERM."""


until = partial(waiting.until, within_s=SOON_S, every_s=0.01)


def state(pid):
    """The state of a process as ``ps`` shows it; "" if it has ended."""
    try:
        found = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except OSError:
        return ""
    return found.strip("ZX")


def is_waiting_for_signals(pid):
    """Whether it is in ``sigwaitinfo``, which unblocks the signals that it waits for."""
    blocked = re.search(r"SigBlk:\s*(\w+)", Path(f"/proc/{pid}/status").read_text())[1]
    return not int(blocked, 16) & 1 << (signal.SIGUSR1 - 1)


def run(*command, **options):
    return subprocess.run(command, capture_output=True, text=True, timeout=SOON_S, **options)


class LineReader:
    """What is written to a pipe or a terminal."""

    def __init__(self, number):
        self.number, self.unread = number, ""

    def expect(self, pattern):
        """Read up to the first match."""
        while not (found := re.search(pattern, self.unread)):
            assert select.select([self.number], [], [], SOON_S)[0], (pattern, self.unread)
            data = os.read(self.number, 4096)
            assert data, (pattern, self.unread)
            self.unread += data.decode()
        self.unread = self.unread[found.end() :]
        return found

    def line(self):
        return self.expect(r"(.*)\n")[1]

    def type(self, text):
        os.write(self.number, text.encode())


@pytest.fixture
def start(client):  # noqa: ARG001 - the voter must outlive the processes
    """Starts a process in a session of its own. ``out`` has its output."""
    started = []

    def start(*command):
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        process = subprocess.Popen(command, start_new_session=True, text=True, **pipes)
        process.out = LineReader(process.stdout.fileno())
        started.append(process)
        return process

    yield start
    for process in started:
        with process:
            process.kill()


def result(process):
    """The exit code and the standard error."""
    return process.wait(SOON_S), process.stderr.read()


def test_a_command_runs_while_its_lock_is_held(client):
    script = 'echo "$TREX_FENCING_TOKEN" "$@"; exit 3'
    ran = run(*LOCK, "--ttl", "5", "--deadline", "40", "--", "sh", "-c", script, "-", "--ttl")
    assert (ran.returncode, ran.stderr) == (3, "")
    token, argument = ran.stdout.split()
    assert argument == "--ttl"
    assert Ran("locks").err.strip() == "Nobody holds a lock or an election"
    with client.lock("l") as lock:
        assert lock.token > int(token) > 0
        (row,) = Ran("locks", "--json").rows
        shown = {"kind": "lock", "name": "l", "token": lock.token, "waiting": False}
        assert shown.items() <= row.items()
        assert row["value"] == f"admin@{socket.gethostname()} pid {os.getpid()}"


@pytest.mark.usefixtures("client")
@pytest.mark.parametrize(
    "before",
    [
        ("lock", "l"),
        ("lock", "--ttl", "30", "l", "--leave-background", "--deadline=40"),
        ("lock", "--", "l"),
        ("elect", "l", "--value", "me"),
    ],
)
def test_options_end_at_the_first_word_of_the_command(before):
    words = ("-h", "db1", "--ttl", "0", "--", "--help")
    ran = run(*TREX, *before, "echo", *words)
    assert (ran.returncode, tuple(ran.stdout.split())) == (0, words), ran.stderr


@pytest.mark.parametrize(
    ("words", "lease_s"),
    [
        (("lock", "l"), 20),
        (("elect", "l", "--ttl", "6"), 12),
        (("lock", "l", "--ttl", "30"), 40),
        (("lock", "l", "--kill-after", "25"), 35),
        (("lock", "l", "--kill-after", "inf"), 10),
        (("lock", "l", "--kill-after", "1e308"), 86_400),
    ],
)
def test_the_lease_also_covers_the_time_to_stop_the_command(client, start, words, lease_s):
    trex = start(*TREX, *words, "--", "sh", "-c", "echo ready; read line")
    assert trex.out.line() == "ready"
    (claim,) = (*client.locks(), *client.elections())
    assert client.lease_info(claim.lease).ttl_ms == lease_s * 1000
    trex.communicate("done\n", SOON_S)


def test_a_command_that_is_not_started_has_an_exit_code_and_a_reason(client, tmp_path):
    with client.lock("l"):
        ran = run(*LOCK, "--deadline", "0", "--", "echo", "never")
    assert (ran.returncode, ran.stdout) == (common.NO_QUORUM, "")
    assert "not free" in ran.stderr and "The command was not started" in ran.stderr
    for words, code, reason in (
        (("--", str(tmp_path / "missing")), 127, "cannot be started"),
        (("--", str(tmp_path)), 126, "cannot be started"),
        (("--ttl", "0.3", "--", "true"), common.USAGE, "a lease of 300 ms is too short"),
        (("--config", "missing.toml", "--", "true"), common.USAGE, "missing.toml"),
    ):
        ran = run(*LOCK, *words)
        assert ran.returncode == code and reason in ran.stderr, ran.stderr
    assert len(client.locks()) == 0


@pytest.mark.usefixtures("client")
def test_the_command_starts_as_under_env(tmp_path):
    (tmp_path / "file").write_text("from a file\n")
    (tmp_path / "plain").write_text(  # without #!
        "cat $1 - <&3; ls /proc/$$/fd; cut -d' ' -f5,6 /proc/$$/stat | grep -c $2; echo $LC_CTYPE"
    )
    (tmp_path / "plain").chmod(0o755)
    script = """
        "$@" ./plain <(echo piped) $$ 3<file <&-
        env --ignore-signal=HUP,INT,CHLD,TTOU --block-signal=USR1 "$@" \
            grep -E '^Sig(Blk|Ign)' /proc/self/status
    """
    environment = {name: value for name, value in os.environ.items() if name[:3] != "LC_"}
    options = {"cwd": tmp_path, "env": {**environment, "LANG": "C"}, "start_new_session": True}
    expected = run("bash", "-c", script, "-", "env", **options)
    assert expected.stdout.startswith("piped\nfrom a file\n") and not expected.stderr
    ran = run("bash", "-c", script, "-", *LOCK, "--", **options)
    assert (ran.stdout, ran.stderr) == (expected.stdout, "")


def test_trex_keeps_no_pipe_of_the_command_open(start):
    trex = start(*LOCK, "--", "sh", "-c", "exec >&-; read line")
    assert select.select([trex.stdout], [], [], SOON_S)[0] and trex.stdout.read() == ""
    assert trex.poll() is None


def test_each_signal_arrives_once_whether_sent_to_trex_or_its_group(client, start):
    trex = start(*TREX, "elect", "e", "--value", "here", "--", sys.executable, "-c", COUNTER)
    assert trex.out.line() == "ready"
    names = "HUP INT QUIT TERM USR1 USR2 ALRM PIPE WINCH ABRT RTMIN"
    mark = signal.SIGRTMAX - 1
    for number in (signal.Signals[f"SIG{name}"] for name in names.split()):
        for send in (os.kill, os.killpg, os.kill):
            send(trex.pid, number)
            assert trex.out.line() == f"got {number}"
            trex.send_signal(mark)  # a second copy would come before it
            assert trex.out.line() == f"got {mark}"
    assert [claim.value for claim in client.elections()] == ["here"]
    trex.send_signal(signal.SIGRTMAX)
    assert result(trex) == (0, "")
    assert len(client.elections()) == 0


@pytest.mark.parametrize("send", [os.kill, os.killpg])
def test_a_signal_ends_the_wait_and_the_claim(client, start, send):
    with client.lock("l"):
        trex = start(*LOCK, "--", "true")
        until(lambda: len(client.locks()) == 2)
        assert client.locks().rows[1].value.endswith(f" pid {trex.pid}")
        send(trex.pid, signal.SIGHUP)
        code, err = result(trex)
        assert code == 128 + signal.SIGHUP and "was not started" in err
        assert len(client.locks()) == 1


@pytest.mark.parametrize(
    ("send", "number", "code"),
    [
        (os.kill, signal.SIGUSR1, 128 + signal.SIGUSR1),
        (os.kill, signal.SIGKILL, -signal.SIGKILL),
        (os.killpg, signal.SIGKILL, -signal.SIGKILL),
    ],
)
def test_the_lock_is_held_until_the_last_process_has_ended(client, start, send, number, code):
    trex = start(*LOCK, "--kill-after", "0.5", "--", "sh", "-c", f"({STUBBORN} &); read line")
    grandchild = int(trex.out.line())
    send(trex.pid, number)
    with client.lock("l", deadline_s=SOON_S):
        assert not state(grandchild)
    assert trex.wait(SOON_S) == code


@pytest.mark.usefixtures("client")
def test_the_command_runs_only_after_a_slow_keeper_has_left_the_group():
    stalled = (
        "import os, time; leave = os.setsid; os.setsid = lambda: time.sleep(0.3) or leave(); "
        "from trex_paxos.commands import trex; trex()"
    )
    script = "echo $PPID; cut -d' ' -f6 /proc/$PPID/stat"
    ran = run(sys.executable, "-c", stalled, "lock", "l", "--", "sh", "-c", script)
    keeper, its_session = ran.stdout.split()
    assert keeper == its_session


def test_a_lost_lock_ends_every_process_of_the_command(client, start):
    trex = start(*LOCK, "--kill-after", "0.5", "--", "sh", "-c", f"{STUBBORN}; true")
    grandchild = int(trex.out.line())
    client.revoke(client.locks().rows[0].lease)
    code, err = result(trex)
    assert code == LOST and not state(grandchild)
    assert "'l' was lost. The command gets SIGTERM" in err and "0.5 s after SIGTERM" in err


def test_a_command_may_take_its_time_after_sigterm(client, start):
    script = "trap 'echo term; read line; echo $line; exit' TERM; echo ready; read line"
    trex = start(*LOCK, "--kill-after", "inf", "--", "sh", "-c", script)
    assert trex.out.line() == "ready"
    client.revoke(client.locks().rows[0].lease)
    assert trex.out.line() == "term"
    assert trex.communicate("done\n", SOON_S)[0] == "done\n" and trex.returncode == LOST


def pause(trex, keeper, seconds):
    """Stop ``trex`` and its ``keeper``, as a frozen machine would, but let the command run."""
    for pid in (trex.pid, keeper):
        os.kill(pid, signal.SIGSTOP)
        until(lambda pid=pid: state(pid) == "T")
    time.sleep(seconds)
    for pid in (keeper, trex.pid):
        os.kill(pid, signal.SIGCONT)


def test_after_a_pause_the_lock_stays_taken_until_the_command_has_stopped(client, start):
    script = "trap 'echo term; read line; exit' TERM; echo $PPID; read line"
    trex = start(*LOCK, "--ttl", "3", "--kill-after", "600", "--", "sh", "-c", script)
    pause(trex, int(trex.out.line()), 3)
    assert trex.out.line() == "term"
    assert len(client.locks()) == 1
    trex.communicate("done\n", SOON_S)
    assert trex.returncode == LOST and len(client.locks()) == 0


def test_a_pause_counts_towards_the_time_that_a_command_has_to_stop(start):
    script = f"echo $PPID; {STUBBORN}"
    trex = start(*LOCK, "--ttl", "3", "--kill-after", "1", "--", "sh", "-c", script)
    keeper, _ = (int(trex.out.line()) for _ in range(2))
    pause(trex, keeper, 4)
    code, err = result(trex)
    assert code == LOST and "still ran 0 s after SIGTERM" in err


def test_the_command_and_nothing_else_ends_when_the_keeper_is_killed(start):
    command = shlex.join((*LOCK, "--kill-after", "0", "--", "sh", "-c", f"echo $PPID; {STUBBORN}"))
    trex = start("sh", "-c", f"sleep 99 >&- 2>&- & echo $!; exec {command}")
    stranger, keeper, grandchild = (int(trex.out.line()) for _ in range(3))
    assert b"trex" not in Path(f"/proc/{keeper}/cmdline").read_bytes(), "it is killed by name"
    os.kill(keeper, signal.SIGKILL)
    code, err = result(trex)
    assert code == LOST and "was lost" in err and not state(grandchild)
    assert state(stranger)
    os.kill(stranger, signal.SIGKILL)


@pytest.mark.parametrize("ending", ["by itself", "with the lock", "left"])
def test_background_processes_keep_the_lock_but_not_the_caller(client, ending):
    options = ["--leave-background"] if ending == "left" else []
    ran = run(*LOCK, *options, "--", "sh", "-c", "setsid sleep 99 >&- 2>&- & echo $!; exit 3")
    daemon = int(ran.stdout)
    assert ran.returncode == 3 and state(daemon)
    if ending == "left":
        assert ran.stderr == "" and len(client.locks()) == 0
    else:
        assert f"({daemon})" in ran.stderr and len(client.locks()) == 1
    if ending == "with the lock":
        client.revoke(client.locks().rows[0].lease)
    else:
        os.kill(daemon, signal.SIGKILL)
    until(lambda: not state(daemon) and len(client.locks()) == 0)


@pytest.mark.parametrize("whom", ["trex", "command"])
def test_trex_stops_and_continues_with_the_command(start, whom):
    trex = start(*LOCK, "--", "sh", "-c", "echo $$; read line")
    command = int(trex.out.line())
    os.kill(command, signal.SIGSTOP)
    until(lambda: state(trex.pid) == "T")
    os.kill(trex.pid if whom == "trex" else command, signal.SIGCONT)
    until(lambda: "T" not in (state(trex.pid), state(command)))
    assert trex.communicate("\n", SOON_S) == ("", "") and trex.returncode == 0


def test_the_command_inherits_the_global_options(trex_cluster):
    config, credentials = str(trex_cluster.config_path), str(trex_cluster.credentials())
    del os.environ["TREX_CONFIG"]  # trex_cluster restores it; monkeypatch would do that too late
    shell = ("sh", "-c", 'echo "$TREX_CONFIG $TREX_CREDENTIALS"')
    ran = run(*TREX, "--config", config, "lock", "l", "--credentials", credentials, "--", *shell)
    assert ran.stdout.split() == [config, credentials], ran.stderr


# --- at a terminal ------------------------------------------------------------------------------

ECHO = "sh -c 'echo pid=$$.; while read line; do echo \"<$line>\"; done; exit 5'"


@pytest.fixture
def terminal(client):  # noqa: ARG001 - the voter must outlive the shell
    """An interactive bash on a terminal of its own. ``$lock`` is ``trex lock l``."""
    if not shutil.which("bash"):
        pytest.skip("bash is not installed")
    master, slave = pty.openpty()
    shell = subprocess.Popen(
        ["setsid", "--ctty", "bash", "--norc", "--noediting", "-i", "-b"],
        env={**os.environ, "PS1": "prompt> ", "HISTFILE": "", "lock": " ".join(LOCK)},
        **dict.fromkeys(("stdin", "stdout", "stderr"), slave),
    )
    os.close(slave)
    screen = LineReader(master)
    screen.expect("prompt> ")
    with shell:
        yield screen
        os.close(master)
        shell.kill()


def test_a_job_in_the_background_gets_input_after_fg(terminal):
    terminal.type(f"$lock -- {ECHO} &\n")
    terminal.expect("Stopped")
    terminal.type("fg\nhello\n")
    terminal.expect("<hello>")
    terminal.type("\x04")
    terminal.expect("prompt> ")
    terminal.type("echo code=$?\n")
    terminal.expect("code=5")


def test_ctrl_z_stops_the_command_and_keeps_its_lock(terminal):
    terminal.type(f"$lock --ttl 3 -- {ECHO}\n")
    command = int(terminal.expect(r"pid=(\d+)\.")[1])
    for turn in range(20):
        terminal.type("\x1a")
        terminal.expect(r"Stopped[\s\S]*prompt> ")
        until(lambda: state(command) == "T")
        if turn == 1:
            ran = run(*LOCK, "--deadline", "3.5", "--", "true")
            assert ran.returncode == common.NO_QUORUM
        terminal.type(f"fg\nturn {turn}\n")
        terminal.expect(f"<turn {turn}>")
        # A Ctrl-Z before trex has run again stops it twice, and bash then needs a second `fg`.
        until(lambda: is_waiting_for_signals(os.getpgid(command)))
    terminal.type("\x04")
    terminal.expect("prompt> ")
    assert not state(command)


def test_the_command_decides_what_the_keys_do(terminal, tmp_path):
    (tmp_path / "counter.py").write_text(COUNTER.replace('"ready"', 'f"pid={os.getpid()}."'))
    terminal.type(f"$lock -- {sys.executable} {tmp_path}/counter.py; echo code=$?\n")
    command = int(terminal.expect(r"pid=(\d+)\.")[1])
    trex = os.getpgid(command)
    for key, number in (("\x03", signal.SIGINT), ("\x1c", signal.SIGQUIT)):
        terminal.type(key)
        assert terminal.expect(r"got (\d+)\s")[1] == str(number)
        os.kill(trex, signal.SIGRTMIN)
        assert terminal.expect(r"got (\d+)\s")[1] == str(signal.SIGRTMIN)
    terminal.type("\x1a")
    terminal.expect(f"got {signal.SIGTSTP}")
    os.kill(trex, signal.SIGRTMAX)
    assert terminal.expect(r"code=(\d+)")[1] == "0"


def test_ctrl_c_ends_the_loop_of_a_script(terminal):
    script = shlex.quote(f"for n in 1 2; do $lock -- {ECHO}; done")
    terminal.type(f"bash -c {script}\n")
    terminal.expect(r"pid=\d+\.")
    terminal.type("\x03")
    assert terminal.expect(r"prompt> |pid=\d+")[0] == "prompt> "


def test_a_closed_terminal_ends_the_command_and_frees_the_lock(client, terminal):
    terminal.type(f"$lock --ttl 600 --kill-after 0 -- sh -c {shlex.quote(STUBBORN + '; true')}\n")
    grandchild = int(terminal.expect(r"(?m)^(\d+)\s")[1])
    null = os.open(os.devnull, os.O_RDONLY)
    os.dup2(null, terminal.number)
    os.close(null)
    with client.lock("l", deadline_s=SOON_S):
        assert not state(grandchild)


WARNS_AT_A_FORK = """
import os, threading, warnings
from trex_paxos.commands import trex

def fork(real=os.fork):
    pid = real()
    if pid and threading.active_count() > 1:  # as Python does from 3.12 on
        warnings.warn("This process (pid=1) is multi-threaded, use of fork()", DeprecationWarning)
    return pid

os.fork = fork
trex()
"""


@pytest.mark.usefixtures("client")
def test_a_command_runs_when_warnings_are_errors():
    ran = run(sys.executable, "-W", "error", "-c", WARNS_AT_A_FORK, "lock", "l", "--", "echo", "hi")
    assert (ran.returncode, ran.stdout, ran.stderr) == (0, "hi\n", "")


@pytest.mark.full
def test_permits_are_shared_with_a_semaphore_in_python(client):
    def code(permits):
        command = *TREX, "lock", "pool", "--permits", permits, "--deadline", "0s", "--", "true"
        return subprocess.run(command, timeout=SOON_S).returncode

    with client.semaphore("pool", 2):
        assert (code("2"), code("1")) == (0, 1)
        with client.semaphore("pool", 2):
            assert code("2") == 4
