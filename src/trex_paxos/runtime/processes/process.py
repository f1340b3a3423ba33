"""Starts and stops a TRex process: waits for missing resources, handles signals, and chooses the
exit code.

After a power cut, all machines start at the same time. DNS, network addresses, disks and the
correct time may then become available only some seconds after TRex starts, so :func:`serve` waits
for them. The exit code shows whether a restart can help:

====  ===========  ================================================================================
code  name         meaning
====  ===========  ================================================================================
1     ``REFUSED``  the configuration or the credentials were rejected, or a port stayed in use
2                  the command line has a wrong flag
3     ``BROKEN``   the disk, journal or store has failed, or a rule of the protocol was violated
70    ``CRASHED``  the program has a bug, and the traceback is in the log
75    ``NOT_YET``  a resource is missing, but may appear by itself, so start the process again
====  ===========  ================================================================================
"""

from __future__ import annotations

import asyncio
import errno
import faulthandler
import gc
import logging
import os
import signal
import ssl
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from typing import Final, NamedTuple, NoReturn

import anyio

from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.credentials import ExpiredError, NotIssuedError, NotYetValidError
from trex_paxos.core.pacing import Doubling
from trex_paxos.runtime.aio.daemon_threads import call_in_thread
from trex_paxos.runtime.aio.loop_thread import loop_options
from trex_paxos.runtime.net.own_network import stream_address
from trex_paxos.runtime.net.resolver import prefetch, resolved
from trex_paxos.runtime.net.sockets import AddressError
from trex_paxos.runtime.output.log_priority import printed_as_error
from trex_paxos.runtime.output.logs import log_event, log_uncaught
from trex_paxos.runtime.processes.systemd import feed_watchdog, notify
from trex_paxos.runtime.system.files import drop_output
from trex_paxos.runtime.system.open_files import raise_file_limit
from trex_paxos.version import VERSION

REFUSED: Final = 1
BROKEN: Final = 3
CRASHED: Final = os.EX_SOFTWARE
NOT_YET: Final = os.EX_TEMPFAIL

START_WAIT_S: Final = 20.0
"""Seconds that a start waits for each missing resource before the process exits. This is long
enough for most delays, and short enough for a user or script that made a mistake and waits for the
exit code. A port or file that stays missing gives exit code 1 or 3."""
SERVICE_WAIT_S: Final = 300.0
"""Replaces START_WAIT_S for a systemd service. This wait is longer because a disk may need minutes
to be checked and mounted, no user is waiting, and systemd does not restart the service after exit
code 1 or 3."""
AGAIN_S_MIN: Final = 0.25
AGAIN_S_MAX: Final = 2.0
"""The first and the longest pause between two attempts, in seconds."""
LIFE_S_MIN: Final = 2.0
"""Minimum lifetime, in seconds, of a process that is to be restarted. By default systemd gives up
after 5 starts within 10 s, and installed unit files may not override that."""

STDERR_FD: Final = 2
GC_OBJECTS: Final = 50_000
"""New objects between two garbage collections. Long-lived objects are frozen at the start."""


class Missing(NamedTuple):
    """A resource that a start can wait for.

    ``comes`` is true if the resource usually appears without an operator. If such a resource is
    still missing after the wait, the exit code is NOT_YET. ``unless`` is text for the log: the
    condition under which the operator need not act. ``otherwise`` says what to do if the error
    itself does not.
    """

    comes: bool
    unless: str
    otherwise: str = ""


_CLOCK: Final = Missing(True, "the clock is about to be set")
_CERTIFICATE: Final = Missing(
    False, "the clock is about to be set, or a new certificate is about to be copied"
)
_ISSUER: Final = Missing(True, "the CA's renewal program is about to write a certificate")
_NETWORK: Final = Missing(True, "the network or the name server is still starting")
_SPACE: Final = Missing(True, "space on the disk is about to be freed")
_BUSY: Final = Missing(True, "other programs are about to free memory or files")
_PORT: Final = Missing(False, "the program that is using the port is about to exit")
_FILE: Final = Missing(False, "the disk with this file is about to be mounted")
_WRITABLE: Final = _FILE._replace(
    otherwise=". If the disk is writable and systemd runs this process, add the folder to "
    "ReadWritePaths= with `systemctl edit`: the unit allows only /var/lib/trex"
)
_LOCK: Final = Missing(False, "the other process is about to exit")
_BY_NUMBER: Final[Mapping[int, Missing]] = {
    errno.ENOSPC: _SPACE,
    errno.EDQUOT: _SPACE,
    errno.ENOMEM: _BUSY,
    errno.EMFILE: _BUSY,
    errno.ENFILE: _BUSY,
    errno.EADDRINUSE: _PORT,
    errno.ENOENT: _FILE,
    errno.ENOTDIR: _FILE,
    errno.EACCES: _FILE,
    errno.EROFS: _WRITABLE,
    errno.ESTALE: _FILE,
    errno.ENOTCONN: _FILE,
    errno.ENODEV: _FILE,
    errno.ENXIO: _FILE,
    errno.ETIMEDOUT: _FILE,
    errno.EAGAIN: _LOCK,
}
"""The missing resource for each errno. EIO is left out: after a failed write, data that is read
back may never have reached the disk."""


def missing(error: BaseException | None) -> Missing | None:
    """The resource to wait for after a start failed with ``error``. None: an operator must act."""
    while error is not None:
        match error:
            case NotYetValidError():
                return _CLOCK
            case NotIssuedError():
                return _ISSUER
            case ExpiredError():
                return _CERTIFICATE
            case AddressError():
                return _NETWORK
            case ssl.SSLError():
                return None  # the errno of this error is an OpenSSL code
            case OSError(errno=int(number), filename=file) if number in _BY_NUMBER:
                found = _BY_NUMBER[number]
                if found is not _FILE or file is not None:  # EACCES may also be about a port
                    return found
        error = error.__cause__
    return None


def start_wait_s(parent: int, environment: Mapping[str, str]) -> float:
    """Seconds for which a start waits for a missing resource, such as the network: SERVICE_WAIT_S
    if the parent's process id and the environment show a service of systemd, else START_WAIT_S."""
    is_service = parent == 1 and "INVOCATION_ID" in environment
    return SERVICE_WAIT_S if is_service else START_WAIT_S


async def look_up(cluster: ClusterConfig, host: str = "") -> None:
    """Check that ``host``, on which the process will listen, can be resolved, and also the
    interface of a multicast stream. Raises :class:`AddressError` if either is missing.

    An unresponsive name server blocks for many seconds. The lookup therefore runs in a daemon
    thread, so that SIGTERM can end the process meanwhile.
    """
    prefetch(voter.host for voter in cluster.voters)
    if host:
        await resolved(host)
    if cluster.stream.mode == "multicast":
        await call_in_thread(lambda: stream_address(cluster))


async def _serve(
    logger: logging.Logger,
    fields: dict[str, object],
    opened: Callable[[], AbstractAsyncContextManager[object]],
) -> None:
    part = logger.name.rpartition(".")[2]
    loop = asyncio.get_running_loop()
    stop = asyncio.Event()
    attempt = anyio.CancelScope()
    runs = False

    def stopping(number: signal.Signals) -> None:
        log_event(logger, logging.INFO, f"{part}.stop.asked", {**fields, "signal": number.name})
        stop.set()
        if not runs:
            attempt.cancel()

    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopping, number)
    wait_s = start_wait_s(os.getppid(), os.environ)
    until_s: dict[Missing, float] = {}
    pause, next_log_s, logged = Doubling(AGAIN_S_MIN, AGAIN_S_MAX), 0.0, ""
    while not stop.is_set():
        attempt = anyio.CancelScope()
        with attempt:
            try:
                async with opened():
                    runs = True
                    notify("READY=1", "STATUS=runs")
                    feeding = asyncio.create_task(feed_watchdog())
                    await stop.wait()
                    feeding.cancel()
                    notify("STOPPING=1", "STATUS=stops")
                return
            except Exception as error:
                cause = only(error)
                wanted = missing(cause)
                now_s = loop.time()
                if runs or wanted is None or now_s >= until_s.setdefault(wanted, now_s + wait_s):
                    raise
                why, left_s = f"{cause}{wanted.otherwise}", until_s[wanted] - now_s
            if why != logged or now_s >= next_log_s:
                logged, next_log_s = why, now_s + 4 * pause.current
                details = {
                    "why": why,
                    "advice": f"No action is needed if {wanted.unless}: startup will be retried",
                    "ends_s": round(left_s),
                }
                log_event(logger, logging.WARNING, f"{part}.start.waits", {**fields, **details})
                notify(f"STATUS=waiting to start: {' '.join(why.split())}")
            await asyncio.sleep(min(pause.take(), left_s))


def only(error: BaseException) -> BaseException:
    """Unwrap exception groups that hold a single exception. Other errors are returned unchanged."""
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error


def serve(
    program: str,
    logger: logging.Logger,
    fields: dict[str, object],
    opened: Callable[[], AbstractAsyncContextManager[object]],
    code_of: Callable[[BaseException], int],
) -> int:
    """Run a service until SIGTERM or Ctrl-C, and return the exit code.

    ``opened`` returns a context in which the service runs. Opening is retried while a resource is
    :func:`missing`. ``fields`` are added to each log line. ``code_of`` maps an error that needs an
    operator to an exit code: REFUSED, BROKEN, or CRASHED for an unexpected error.

    SIGHUP is ignored: a closed terminal must not end a voter, and changed credentials are reloaded
    without a signal.
    """
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    raise_file_limit()  # the service's child processes inherit it
    try:
        anyio.run(_serve, logger, fields, opened, backend_options=loop_options())
        return 0
    except BaseExceptionGroup as group:
        error = only(group)
    except Exception as raised:  # noqa: BLE001 - its type decides the exit code
        error = raised
    wanted = missing(error)
    code = NOT_YET if wanted is not None and wanted.comes else code_of(error)
    part, why = logger.name.rpartition(".")[2], str(error) or type(error).__name__
    why += wanted.otherwise if wanted is not None else ""
    if code == CRASHED:
        logger.error("%s.run.crashed", part, exc_info=error, extra={"trex_fields": fields})
    if sys.stderr.isatty():
        with suppress(OSError):  # the terminal may have been closed
            sys.stderr.write(f"{program}: {why}\n")
    else:
        log_event(logger, logging.ERROR, f"{part}.run.ended", {**fields, "why": why, "code": code})
    return code


def run_program(program: str, main: Callable[..., object]) -> NoReturn:
    """Run the command line ``main`` of ``program`` and exit. An unexpected error exits with
    CRASHED, because Python's usual 1 means REFUSED here."""
    began_s = time.monotonic()
    _fill_streams()
    # systemd's watchdog ends a hung process with SIGABRT. Print where each thread then is.
    faulthandler.enable(STDERR_FD)
    if sys.flags.optimize:
        _print_error(f"{program} cannot run under python -O, because it relies on its assertions")
        sys.exit(REFUSED)
    try:
        main(prog_name=program)
        code: str | int | None = 0
    except SystemExit as end:
        code = end.code
    except OSError as error:  # such as a full disk under the output
        drop_output()
        _print_error(f"{program}: I/O error: {error}")
        code = BROKEN
    except Exception as error:  # noqa: BLE001 - the traceback is logged
        with printed_as_error():  # before log_to_stderr, the traceback is plain text
            log_uncaught(error)
        code = CRASHED
    if code in (CRASHED, NOT_YET):
        time.sleep(max(0.0, began_s + LIFE_S_MIN - time.monotonic()))
    sys.exit(code)


def _print_error(text: str) -> None:
    with printed_as_error():
        sys.stderr.write(f"{text}\n")


def _fill_streams() -> None:
    """Open /dev/null on each standard stream that the caller closed (``2>&-``). Otherwise the
    journal could get that file descriptor, and a child's error messages would be written into the
    journal."""
    while (number := os.open(os.devnull, os.O_RDWR)) <= STDERR_FD:
        pass
    os.close(number)
    sys.stderr = sys.stderr or open(os.devnull, "w")  # noqa: PTH123, SIM115 - open until the end


def collect_rarely() -> None:
    """Exempt everything loaded so far from garbage collection, and collect less often."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(GC_OBJECTS, 3, 300)  # a longer middle generation takes over 100 ms to search


def product_version() -> str:
    """The version of TRex."""
    return VERSION
