"""What a trial must not do, and what happens where no fork can work."""

import importlib
import logging
import os
import signal
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from itertools import islice
from pathlib import Path

import pytest

from tests.add_ons.service.local import Local
from tests.add_ons.service.test_trial_processes import SOON_S, counter, wait_for_end
from tests.helpers.waiting import handle_of
from trex_paxos import connect_service
from trex_paxos.core.machine import CaptureAgain
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.runtime.aio.forks import capture_until_s
from trex_paxos.service import command
from trex_paxos.service.snapshots import processes, vitals
from trex_paxos.service.snapshots.processes import TrialAborted
from trex_paxos.voters.storage.snapshots import SUFFIX

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
MIB = 1 << 20
HOOKS = {}


class Hooked:
    def __init__(self):
        self.value = 1

    def __getstate__(self):
        HOOKS.get("write", int)()
        return vars(self)

    def __setstate__(self, state):
        HOOKS.get("read", int)()
        vars(self).update(state)


class Cached:
    @cached_property
    def total(self):
        return 0


def holder(make=Hooked):
    """A replica whose state has an object from ``make``."""

    class Holder:
        state_form = "objects"

        def __init__(self):
            self.held = None

        @command
        def fill(self) -> None:
            self.held = make()

    live = Local(Holder, level=7)
    live("fill")
    return live


@pytest.fixture(autouse=True)
def _no_hooks_and_short_waits(monkeypatch):
    monkeypatch.setattr(processes, "HANG_S", 0.5)
    yield
    HOOKS.clear()


@pytest.fixture
def use_pool():
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        yield lambda: pool.submit(int).result()


def warnings_of(live):
    return [each for each in live.machine.notices.texts if "without verification" in each]


def test_init_does_not_run_for_a_trial(tmp_path, use_pool):
    def on_init():
        use_pool()
        with (tmp_path / "starts").open("a") as file:
            file.write(".")

    live = Local(counter(on_init), level=7)
    before = (tmp_path / "starts").read_text()
    live.snapshot()
    assert (tmp_path / "starts").read_text() == before and not live.machine.notices.texts


def test_a_class_with_its_own_snapshot_may_use_a_pool_in_init(use_pool):
    class Own(counter(use_pool)):
        def snapshot(self):
            return b"%d" % self.count

        def restore(self, data):
            self.count = int(data)

    live = Local(Own, level=7)
    live("add")
    assert live.restored().machine.instance.count == 1 and warnings_of(live)


def test_hooks_log_nothing_and_may_use_temporary_files(tmp_path):
    def hook():
        log.error("a line")
        with tempfile.TemporaryDirectory() as folder, tempfile.NamedTemporaryFile() as file:
            Path(folder, "data").write_text("a")
            Path(file.name).write_text("b")

    log = logging.getLogger(str(tmp_path))
    log.addHandler(logging.FileHandler(tmp_path / "log", delay=True))
    HOOKS.update(write=hook, read=hook)
    live = holder()
    live.snapshot()
    assert not (tmp_path / "log").exists() and not warnings_of(live)


@pytest.mark.parametrize(
    "change", [Path.unlink, lambda it: it.write_text(""), lambda it: it.rename(f"{it}.1")]
)
def test_a_restore_that_changes_a_file_is_not_tried(tmp_path, change):
    (file := tmp_path / "log").write_text("lines")
    HOOKS["read"] = lambda: change(file)
    live = holder()
    live.snapshot()
    assert file.exists() and file.read_text() == "lines"
    assert str(file) in "".join(warnings_of(live))


def test_no_handler_of_a_fork_starts_a_thread():
    def export():
        if is_on:
            threading.Thread(target=threading.Event().wait, name="exporter", daemon=True).start()

    def send_names(channel):
        channel.send([each.name for each in threading.enumerate()])

    is_on, start = True, threading.Thread.start
    os.register_at_fork(after_in_child=export)
    try:
        assert "exporter" not in processes.Child.forked(send_names).receive()
    finally:
        is_on = False
    assert threading.Thread.start is start


@pytest.fixture
def module(tmp_path, monkeypatch):
    """The file of a module that nothing has imported yet."""
    (file := tmp_path / "late_orders.py").write_text("class Order:\n    pass\n")
    monkeypatch.syspath_prepend(tmp_path)
    yield file
    sys.modules.pop(file.stem, None)


@pytest.mark.parametrize("deploy", [Path.unlink, lambda it: it.write_text("raise SystemExit")])
def test_a_module_that_a_command_has_imported_is_tried_as_it_runs(module, deploy):
    HOOKS["read"] = lambda: importlib.import_module(module.stem).Order()
    live = holder(lambda: importlib.import_module(module.stem) and Hooked())
    before = live.snapshot()
    deploy(module)
    assert live.snapshot() == before and not warnings_of(live)


def test_a_file_that_only_a_hook_imports_is_not_run_once_it_has_changed(module):
    HOOKS["read"] = lambda: importlib.import_module(module.stem)
    live = holder()
    live.snapshot()
    module.write_text("")
    with pytest.raises(TrialAborted, match=f"would import {module}"):
        live.snapshot()


def without_forks(live):
    for _ in range(2):
        with pytest.raises(CaptureAgain):
            live.snapshot()


@pytest.mark.parametrize("hook", ["write", "read"])
def test_hooks_that_need_a_pool_get_snapshots_and_one_warning(hook, use_pool):
    restores = []
    HOOKS["read"] = lambda: restores.append(1)
    HOOKS[hook] = use_pool
    live = holder()
    if hook == "write":
        without_forks(live)
    assert live.snapshot() == live.snapshot() and not restores
    (warning,) = warnings_of(live)
    assert ("commands also wait" in warning) == (hook == "write")
    assert live.restored().machine.instance.held.value == 1


def test_without_a_trial_a_cached_value_is_kept(use_pool):
    HOOKS["read"] = use_pool
    live = holder(lambda: [Hooked(), Cached()])
    live.machine.instance.held[1].total = 5
    assert live.restored().machine.instance.held[1].total == 5


def test_commands_do_not_wait_for_ever_for_a_hook(monkeypatch):
    monkeypatch.setattr(processes, "UNFORKED_S", 0.1)
    HOOKS["write"] = (over := threading.Event()).wait
    live = holder()
    without_forks(live)
    for _ in range(2):
        with pytest.raises(TrialAborted, match="took more than"):
            live.snapshot()
    assert [each.name for each in threading.enumerate()].count("trex-capture") == 1
    over.set()


def test_a_capture_without_a_fork_ends_with_the_time_of_a_stop():
    HOOKS["write"] = (over := threading.Event()).wait
    live = holder()
    without_forks(live)
    token = capture_until_s.set(0)
    try:
        with pytest.raises(TrialAborted, match="took more than 0 s"):
            live.snapshot()
    finally:
        capture_until_s.reset(token)
        over.set()
    for thread in [each for each in threading.enumerate() if each.name == "trex-capture"]:
        thread.join(SOON_S)


def test_a_trial_that_takes_long_is_logged_while_it_runs(monkeypatch, caplog, tmp_path):
    live = holder()  # first, because a warning at its start would find no reader of the pipe
    monkeypatch.setattr(processes, "SLOW_S", 0)
    processes._log_slow_trial.cache_clear()
    os.mkfifo(pipe := tmp_path / "pipe")
    handler = logging.Handler()
    handler.emit = lambda _: pipe.write_bytes(b"")  # only the warning lets the hook go on
    monkeypatch.setattr(logging.getLogger("trex.service.trial"), "handlers", [handler])
    HOOKS["write"] = lambda: HOOKS.pop("write") and pipe.read_bytes()
    assert live.snapshot() and "service.trial.slow" in caplog.text


def set_memory(root, kind, left):
    """Files that stand for a machine, or for a group whose parent has the limit."""
    used, cached = 900 * MIB, 100 * MIB
    limit = left + used - cached
    v1, v2 = "sys/fs/cgroup/memory/pod/", "sys/fs/cgroup/pod/"
    files = {
        "machine": {"proc/meminfo": f"MemAvailable:   {left >> 10} kB\n"},
        "v1": {
            "proc/self/cgroup": "4:memory:/pod/voter\n0::/\n",
            v1 + "memory.limit_in_bytes": limit,
            v1 + "memory.usage_in_bytes": used,
            v1 + "memory.stat": f"inactive_file 7\ntotal_inactive_file {cached}\n",
        },
        "v2": {
            "proc/self/cgroup": "0::/pod/voter\n",
            v2 + "voter/memory.max": "max\n",
            v2 + "memory.max": limit,
            v2 + "memory.current": used,
            v2 + "memory.stat": f"anon 7\nactive_file {cached}\n",
        },
    }
    for name, text in ({"proc/meminfo": "MemAvailable: 99999999 kB"} | files[kind]).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(str(text))


@pytest.mark.parametrize("kind", ["machine", "v1", "v2"])
def test_a_trial_that_cannot_fit_is_not_started(kind, tmp_path, monkeypatch):
    monkeypatch.setattr(vitals, "ROOT", tmp_path)
    live = holder(lambda: bytes(10 * MIB))
    set_memory(tmp_path, kind, 50 * MIB)
    with pytest.raises(TrialAborted, match=r"does not fit.*50 MiB are left"):
        live.snapshot()
    set_memory(tmp_path, kind, 70 * MIB)
    live.snapshot()


def test_a_trial_is_ended_when_the_memory_runs_low(tmp_path, monkeypatch):
    monkeypatch.setattr(vitals, "ROOT", tmp_path)
    HOOKS["read"] = signal.pause
    chunks = holder().machine.snapshot()
    list(islice(chunks, 50))
    set_memory(tmp_path, "v2", MIB)
    with pytest.raises(TrialAborted, match="does not fit"):
        list(chunks)


class Unreceivable:
    def __reduce__(self):
        return bytearray, (1 << 60,)


def test_a_worker_that_cannot_take_a_message_ends():
    template = processes.Template(None)
    worker = processes.worker_of(template.process())
    worker.send(Unreceivable())
    with pytest.raises(TrialAborted, match="ended without an answer"):
        worker.send(bytes(10 * MIB))


POOL = ThreadPoolExecutor(1)


class Pooled:
    def __getstate__(self):
        return POOL.submit(dict).result()


class Slow:
    def __getstate__(self):
        signal.pause()


class Shop:
    state_form = "objects"

    @command
    def add(self, is_slow: bool) -> None:
        POOL.submit(int).result()
        self.held = Slow() if is_slow else Pooled()


@pytest.mark.e2e
@pytest.mark.full
@pytest.mark.parametrize("is_slow", [False, True])
async def test_a_stop_falls_back_or_gives_up(tmp_path, is_slow):
    paths = str(Path(__file__).parents[3]), os.environ.get("PYTHONPATH")
    extra = {"TREX_SERVICE": f"{__name__}:Shop", "PYTHONPATH": os.pathsep.join(filter(None, paths))}
    with LocalCluster(tmp_path / "cluster", 1) as cluster:
        cluster.start("voter-1", "trex_paxos.voters", "run", "--id", "1", extra=extra)
        async with connect_service(Shop, cluster.config_path, deadline_s=SOON_S) as shop:
            await shop.add(is_slow)
        handle = handle_of(cluster.voter(1).pid)
        os.kill(cluster.voter(1).pid, signal.SIGTERM)
        wait_for_end([handle])  # a trial's own limit is longer than this wait
        assert bool(list(tmp_path.rglob("*" + SUFFIX))) != is_slow
