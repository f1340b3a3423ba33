"""Runs a development cluster in the foreground, with a process for each voter, one for a listener
and one for an agent.

A new cluster's ``cluster.toml`` appears only once the cluster accepts writes and the listener
responds, so a script only has to wait for that file. The agent starts after that, because it needs
the file's final name for a reload. The greeting waits for the agent too.
"""

from __future__ import annotations

import http.client
import logging
import os
import shlex
import shutil
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Final, Protocol, Self

from trex_paxos.add_ons import load_add_on, require_add_on
from trex_paxos.admin.authority import read_authority
from trex_paxos.cli.dev.folder import (
    AGENT,
    DRAFT_FILE,
    LISTENER,
    SOCKET,
    kept_folder,
    publish,
    temporary_folder,
)
from trex_paxos.core.access import Grant
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.credentials import CERTIFICATE_FILE
from trex_paxos.dashboard.local import LOGS_FOLDER, TERMINATE_S, Child, LocalCluster
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.runtime.net.sockets import server_socket
from trex_paxos.runtime.output.logs import TextLines, log_line
from trex_paxos.runtime.processes.process import BROKEN
from trex_paxos.runtime.system.paths import exists

START_S: Final = 120.0
"""Seconds that each step of the start may take on a busy machine."""
ASK_S: Final = 2.0
"""Seconds between two checks that the processes still run, while a start waits for a leader."""
AGAIN_S: Final = 0.05
WATCH_S: Final = 0.25
"""Seconds between two checks that the processes still run."""
NODE_SETTINGS: Final = ("TREX_VOTER_", "TREX_LISTENER_", "TREX_CREDENTIALS", "TREX_SERVICE")
"""The prefixes of the environment variables that configure a voter or a listener."""
ETCD: Final = "etcd"
"""The name of the credentials with which a listener writes for clients of etcd and HTTP."""
LOG: Final = logging.getLogger("trex.dev")


class DevFailedError(Exception):
    """A process of the cluster did not start, or has ended."""


class DevService(Protocol):
    """What ``--service`` adds to the cluster. Implemented in ``trex_paxos.service.dev.run``."""

    path: str
    """The class, as ``MODULE:CLASS``."""
    name: str
    voter_module: str
    """The module that runs as a voter."""

    def prepare(self, cluster: DevCluster) -> None:
        """Make the service ready for calls, once the voters work at their highest feature
        levels."""

    def log_handler(self) -> logging.Handler:
        """The handler that shows the warnings of all processes."""

    def sample_call(self) -> str:
        """The words after ``trex`` for a first call."""

    def sample_post(self) -> tuple[str, str]:
        """The path and the options of curl for a first call over HTTP."""


class DevCluster(LocalCluster):
    """The cluster in ``directory``: the cluster of an earlier run, or else a new one. If ``voters``
    is None, a new cluster gets one voter, and an existing cluster keeps its voters. Raises
    :class:`ConfigError`.
    """

    def __init__(self, directory: Path, voters: int | None) -> None:
        super().__init__(directory, voters or 1, name="dev")
        self.etcd = ""
        """The address of the etcd endpoint. Empty until :meth:`serving_etcd` is entered."""
        self._is_new = not exists(self.config_path)
        self.on_line = lambda name, line: log_line(LOG, line.rstrip(b"\n"), {"process": name})
        if self._is_new:
            self.config_path = directory / DRAFT_FILE
            return
        self.voter_ids = read_cluster(self.config_path)[0].voter_ids
        if voters not in (None, len(self.voter_ids)):
            raise ConfigError(
                f"the cluster in {directory} was made with --voters {len(self.voter_ids)}. Leave "
                "out --voters, or choose another directory with --dir"
            )

    def __enter__(self) -> Self:
        (self.directory / LOGS_FOLDER).mkdir(exist_ok=True)
        return super().__enter__() if self._is_new else self

    @property
    def environment(self) -> dict[str, str]:
        """The environment of a local cluster, with the user's settings for other clusters blank."""
        others = {name: "" for name in os.environ if name.startswith(NODE_SETTINGS)}
        level = "DEBUG" if os.environ.get("TREX_LOG_LEVEL", "").upper() == "DEBUG" else "INFO"
        return others | super().environment | {"TREX_LOG_LEVEL": level}

    @property
    def http(self) -> str:
        """The listener's HTTP address, on the first port after the stream's ports."""
        return f"127.0.0.1:{read_cluster(self.config_path)[0].stream.port + 2}"

    @contextmanager
    def serving_etcd(self, port: int) -> Iterator[None]:
        """Prepare the etcd endpoint: issue credentials, and choose ``port`` if that port is free,
        or else the port after the HTTP port. During the block no other ``trex dev`` chooses
        ``port``.
        """
        config = read_cluster(self.config_path)[0]
        self._issue_once(Grant(ETCD, "writer"))
        with socket.socket(type=socket.SOCK_DGRAM) as reserved:
            try:
                reserved.bind(("127.0.0.1", port))
                server_socket("127.0.0.1", port, 1).close()
            except OSError:
                reserved.close()
                port = config.stream.port + 3
            self.etcd = f"127.0.0.1:{port}"
            yield

    def _issue_once(self, grant: Grant) -> None:
        if not exists(self.credentials(grant.name) / CERTIFICATE_FILE):
            authority = read_authority(self.directory, read_cluster(self.config_path)[0])
            authority.issue(grant, self.credentials(grant.name))

    def bring_up(
        self,
        service: DevService | None,
        *,
        accept_new_results: bool = False,
        accept_edited_commands: bool = False,
    ) -> None:
        """Start all processes, and wait until they work. The ``accept`` options are those of
        ``open_voter``. Raises :class:`DevFailedError` if a process ends or does not get ready in
        time."""
        options = ["--service", service.path] if service else []
        options += ["--accept-new-results"] if accept_new_results else []
        options += ["--accept-edited-commands"] if accept_edited_commands else []
        module = service.voter_module if service else "trex_paxos.voters"
        for voter in self.voter_ids:
            self.start(f"voter-{voter}", module, "run", "--id", str(voter), *options)
        place = ("--name", LISTENER, "--dir", self.directory / LISTENER, "--http", self.http)
        served = ("--http-write", "--http-insecure", "--etcd", self.etcd, "--etcd-insecure")
        self.start(LISTENER, "trex_paxos.listeners", "run", *place, *served)
        self._raise_levels()
        if service:
            service.prepare(self)
        self._wait_for(self.children[LISTENER], "listener.started")
        self.config_path = publish(self.config_path)
        agent = self._start_agent()
        self._wait_for(self.children[LISTENER], "listener.etcd.ready")
        until_s = time.monotonic() + START_S
        while not _is_ready(self.directory / SOCKET):
            self._check_running()
            if time.monotonic() >= until_s:
                raise DevFailedError(f"{AGENT} is not ready after {START_S:g} s. See {agent.log}")
            time.sleep(AGAIN_S)

    def _start_agent(self) -> Child:
        self._issue_once(Grant(AGENT, "writer", follows=True))
        settings, run_dir = self.directory / f"{AGENT}.toml", self.directory / AGENT
        settings.write_text(f'name = "{AGENT}"\nhttp_write = "unix:{SOCKET}"\n')
        options = ("--credentials", self.credentials(AGENT), "--run-dir", run_dir)
        return self.start(AGENT, "trex_paxos.cli", "agent", "run", settings, *options)

    def _check_running(self) -> None:
        if ended := next((each for each in self.children.values() if not each.running), None):
            raise _ended(ended)

    def _raise_levels(self) -> None:
        """Wait until a leader works at the highest feature levels of TRex and of the service.
        Raises :class:`DevFailedError` if a process ends, or after START_S."""
        from trex_paxos.client.blocking_driver import open_driver_blocking
        from trex_paxos.core.request_errors import TrexError

        for voter in self.voter_ids:
            self._wait_for(self.voter(voter), "voter.ready")
        until_s = time.monotonic() + START_S
        with open_driver_blocking(self.config_path, self.credentials(), deadline_s=ASK_S) as driver:
            while True:
                try:
                    driver.raise_level()
                    return
                except TrexError as error:
                    self._check_running()
                    if time.monotonic() >= until_s:
                        raise DevFailedError(f"the voters did not get ready: {error}") from error
                    time.sleep(AGAIN_S)

    def _wait_for(self, child: Child, event: str) -> None:
        try:
            child.wait_for_line(f'"event": "{event}"', START_S)
        except ChildProcessError:
            raise _ended(child) from None
        except TimeoutError:
            raise DevFailedError(
                f"{child.name} has not started in {START_S:g} s. Check the load of this machine"
            ) from None

    def watch(self, until: Callable[[], bool]) -> None:
        """Wait for ``until()``. Raises :class:`DevFailedError` if the listener, the agent or a
        majority of the voters ends. Users may kill a minority, to see what their programs do then.
        """
        running, voters = list(self.children.values()), [*map(self.voter, self.voter_ids)]
        while not until():
            time.sleep(WATCH_S)
            for child in [each for each in running if not each.running]:
                running.remove(child)
                if (
                    child not in voters
                    or sum(each in running for each in voters) <= len(voters) // 2
                ):
                    raise _ended(child)
                LOG.warning("%s has ended. The other voters go on", child.name)


def _is_ready(path: Path) -> bool:
    """True if ``/readyz`` responds with 200 at the Unix socket ``path``."""
    with (
        suppress(OSError, http.client.HTTPException),
        closing(http.client.HTTPConnection("localhost")) as connection,
    ):
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(ASK_S)
        connection.sock.connect(str(path))
        connection.request("GET", "/readyz")
        return connection.getresponse().status == http.HTTPStatus.OK
    return False


def _ended(child: Child) -> DevFailedError:
    with suppress(ChildProcessError, TimeoutError):
        child.wait_for_line("(?!)", TERMINATE_S)  # so that the child's last lines are shown first
    code = child.terminate()
    if code < 0:
        return DevFailedError(f"{child.name} was ended by signal {-code}, so the cluster stops")
    return DevFailedError(f"{child.name} has ended with exit code {code}. The reason is above")


def run_dev(
    directory: Path | None,
    voters: int | None,
    service: str | None,
    etcd_port: int,
    *,
    check_state: bool = True,
    accept_new_results: bool = False,
    accept_edited_commands: bool = False,
) -> None:
    """Run a local cluster until Ctrl-C, SIGTERM or SIGHUP, in ``directory`` or else in a temporary
    folder.

    ``service`` is ``MODULE:CLASS``. With ``check_state`` the voters check the service's state after
    each command. The ``accept`` options are those of ``open_voter``. If ``etcd_port`` is taken,
    another port is used.

    Raises :class:`DevFailedError` if the cluster does not start, or if the listener, the agent or a
    majority of the voters ends. Also raises :class:`ConfigError`, ``AddOnMissingError`` and
    ``OSError``.
    """
    require_add_on("etcd")  # the listener always serves etcd's API
    voters_run: list[Child] = []
    with _until_signal() as signals, ExitStack() as stack:
        added: DevService | None = None
        if service:
            added = load_add_on("service.dev.run").ServiceInDev(service, check_state=check_state)
        if directory is None:
            folder, descriptor = stack.enter_context(temporary_folder())
        else:
            folder, descriptor = stack.enter_context(kept_folder(directory)), None
        cluster = stack.enter_context(DevCluster(folder, voters))
        cluster.inherited = () if descriptor is None else (descriptor,)
        stack.enter_context(cluster.serving_etcd(etcd_port))
        stack.callback(cluster.stop)
        stack.enter_context(_showing_warnings(added))
        cluster.bring_up(
            added,
            accept_new_results=accept_new_results,
            accept_edited_commands=accept_edited_commands,
        )
        print(_greeting(cluster, added, is_kept=directory is not None), flush=True)
        voters_run += map(cluster.voter, cluster.voter_ids)
        cluster.watch(until=lambda: bool(signals))
    if directory is not None and any(each.process.returncode == BROKEN for each in voters_run):
        raise DevFailedError(
            "A voter has stopped without its snapshot. Nothing is lost, but the next start runs "
            "the calls again, so do not change what the commands do yet. The reason is in "
            f"{directory / LOGS_FOLDER}"
        )


@contextmanager
def _until_signal() -> Iterator[list[int]]:
    """End the block quietly at Ctrl-C, SIGTERM or SIGHUP. Yields a list of the signals received.
    The block must check that list too, because Python drops an exception raised in a finalizer.
    """
    came: list[int] = []

    def interrupt(number: int, _frame: object) -> None:
        came.append(number)
        raise KeyboardInterrupt

    signal.signal(signal.SIGINT, interrupt)
    signal.signal(signal.SIGTERM, interrupt)
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # nohup ignores SIGHUP
        signal.signal(signal.SIGHUP, interrupt)
    try:
        yield came
    except BaseException:  # an import may turn the interrupt into another exception
        if not came:
            raise


@contextmanager
def _showing_warnings(service: DevService | None) -> Iterator[None]:
    """Show the warnings and errors of all processes, and what a service prints."""
    handler = service.log_handler() if service else logging.StreamHandler()
    handler.setFormatter(TextLines())
    LOG.propagate = False
    LOG.setLevel(logging.WARNING)
    LOG.addHandler(handler)
    try:
        yield
    finally:
        LOG.disabled = True  # processes that are stopping complain about each other


def _as_typed(program: str) -> str:
    """The name of ``program``, or its path if it is not on the PATH."""
    beside = shutil.which(program, path=Path(sys.executable).parent)
    return shlex.quote(program if shutil.which(program) else beside or program)


def _greeting(cluster: DevCluster, service: DevService | None, *, is_kept: bool) -> str:
    count = len(cluster.voter_ids)
    what = f"{count} voter{'s' if count > 1 else ''}" + (f" of {service.name}" if service else "")
    export = f"export TREX_CONFIG={shlex.quote(str(cluster.config_path))}"
    if os.environ.get("TREX_CREDENTIALS"):  # those credentials are for another cluster
        export += f" TREX_CREDENTIALS={shlex.quote(str(cluster.credentials()))}"
    trex = _as_typed("trex")
    path, body = service.sample_post() if service else ("config/colour?read=linearizable", "")
    sql = "key, value FROM config" if service is None else "slot, kind, key FROM commits"
    commands = (
        f"{trex} {'config put colour green' if service is None else service.sample_call()}",
        f"{trex} sql --read linearizable 'SELECT {sql}'",
        f"curl -sS --noproxy '*' -w '\\n' 'http://{cluster.http}/v1/{path}'{body}",
        f"etcdctl --endpoints {cluster.etcd} {'get colour' if service is None else 'member list'}",
        _as_typed("trex-dash"),
    )
    end = f"The data stays in {cluster.directory}." if is_kept else "All its data is then deleted."
    return "\n".join(
        (
            f"TRex is ready: {what}, a listener and an agent, on loopback. In another terminal:\n",
            f"  {export}\n",
            *(f"  {command}" for command in commands),
            f"\nThe packages for JavaScript and Go connect to unix:{cluster.directory / SOCKET}",
            f"\nCtrl-C stops the cluster. {end}",
        )
    )
