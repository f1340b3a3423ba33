"""Each guide shows a whole program, and it does what they say."""

from __future__ import annotations

import re
import shutil
import sys
import tempfile
import time
from pathlib import Path

import pytest

from tests.e2e.docs.manual import anchors
from tests.helpers.readme import README, blocks, run_block
from trex_paxos import connect_blocking
from trex_paxos.dashboard.local import Child

ROOT = README.parent
COORDINATION = ROOT / "examples" / "coordination.md"
RING = ROOT / "docs" / "add-ons" / "store.md"
SERVICE = RING.with_name("replicating-services.md")
SHARDS = RING.with_name("shards.md")
PROGRAMS = {
    SHARDS: "examples/sharded_accounts.py",
    SERVICE: "examples/accounts.py",
    RING: "examples/ring_store.py",
}
PATH = f"{Path(sys.executable).parent}:/usr/bin:/bin"
SOON_S = 120
FRUITS = ["apple", "banana", "cherry", "damson", "elder", "fig"]


@pytest.fixture
def start(tmp_path):
    """Starts a program, as typed in the repository."""
    started = []

    def start(*command, **environment):
        log = tmp_path / f"{len(started)}.log"
        started.append(
            Child(
                log.stem, ["/usr/bin/env", "-C", ROOT, *command], log, {"PATH": PATH, **environment}
            )
        )
        return started[-1]

    yield start
    for child in started:
        child.kill()


def first_to_print(children, pattern):
    """The id of a process that prints such a line."""
    until_s = time.monotonic() + SOON_S
    while time.monotonic() < until_s:
        for number, child in children.items():
            assert child.running, child.output
            if re.search(pattern, child.output):
                return number
        time.sleep(0.02)
    raise TimeoutError([child.output for child in children.values()])


@pytest.mark.parametrize("page", PROGRAMS, ids=lambda page: page.name)
def test_a_guide_shows_its_whole_program_and_its_links_lead_somewhere(page):
    programs = [PROGRAMS[page]] + ["examples/logins.py"] * (page == SERVICE)
    shown = blocks("python", page)[:1] if page == RING else blocks("python", page)  # recipes follow
    assert shown == [(ROOT / each).read_text().strip() for each in programs]
    for target, anchor in re.findall(r"\]\(([^)#]+)#?([^)]*)\)", page.read_text()):
        linked = page.parent / target
        assert linked.exists() and (not anchor or anchor in anchors(linked.read_text())), target


def test_a_service_is_called_read_saved_and_restored(tmp_path):
    shutil.copy(ROOT / PROGRAMS[SERVICE], tmp_path)
    # test_library_upgrades.py runs the blocks about the service Placement.
    typed = "\n".join(block for block in blocks("sh", SERVICE) if "Placement" not in block)
    printing = r"^(trex call|trex service|python) .*"
    run_block(re.sub(printing, r"\g<0> >>said", typed, flags=re.MULTILINE), tmp_path, PATH=PATH)
    assert (tmp_path / "said").read_text() == "\n".join([*blocks("text", SERVICE), "15\n"])


def test_shards_are_made_grown_restored_and_repaired(tmp_path):
    shutil.copy(ROOT / PROGRAMS[SHARDS], tmp_path)
    typed = "\n".join(["trap 'kill $(jobs -p) 2>/dev/null || :' EXIT", *blocks("sh", SHARDS)])
    kept = re.sub(r"^(trex call|python) .*", r"\g<0> >>said", typed, flags=re.MULTILINE)
    bound = "trex call --config $group/cluster.toml\ndone"  # or the next group may take its ports
    kept = kept.replace("done", bound)
    output = run_block(kept, tmp_path, PATH=PATH, TREX_DEADLINE=str(SOON_S))
    assert (tmp_path / "said").read_text() == "10\nbob has 7\nall have 17\n10\n"
    table, claim = blocks("text", SHARDS)
    output = re.sub(r'{"time": .*\n', "", output)  # a voter may log between any two lines

    def plain(text):
        """Which group gets which buckets depends on their random ids."""
        return re.sub(r"(?:\d+[- ]?)+|[─\s]+", "", text)

    assert plain(table) in plain(output) and plain(claim) in plain(output), output
    assert re.search(r"Repaired 4[23] buckets", output), output
    assert "== b/cluster.toml ==" in output and output.count("is now in") <= 5, output


def test_three_equal_processes_go_on_when_their_scheduler_is_killed(start, tmp_path):
    create, run, greet = blocks("sh", COORDINATION)
    run_block(create, tmp_path, PATH=PATH)
    cluster = {"TREX_CONFIG": str(tmp_path / "app" / "cluster.toml")}
    command = re.fullmatch(r"for id in 1 2 3; do (.*) \$id & done", run)[1].split()
    alive = {number: start(*command, str(number), **cluster) for number in (1, 2, 3)}
    scheduler = first_to_print(alive, "is the scheduler")
    run_block(greet, tmp_path, PATH=PATH, **cluster)
    for number, child in alive.items():
        child.wait_for_line(f"^{number} greets with hello$", SOON_S)

    killed = alive.pop(scheduler)
    killed.kill()
    first_to_print(alive, "is the scheduler")
    with connect_blocking(cluster["TREX_CONFIG"], deadline_s=SOON_S) as client:
        client.put("app/greeting", "goodbye")
    for child in alive.values():
        child.wait_for_line("greets with goodbye", SOON_S)
    survivor = next(iter(alive.values()))
    survivor.wait_for_line("writes the report", SOON_S, survivor.line_count)
    tokens = re.findall(r"with token (\d+)", "\n".join(c.output for c in (killed, *alive.values())))
    assert len(set(tokens)) == len(tokens)
    assert survivor.terminate(SOON_S) == 0, survivor.output


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
def test_a_node_fetches_its_share_and_no_key_is_lost_with_another(start, tmp_path):
    setting, two, write, third, read, again = blocks("sh", RING)
    with tempfile.TemporaryDirectory(prefix="trex-test-") as place:
        dev = start("trex", "dev", TMPDIR=place)
        cluster = {"TREX_CONFIG": dev.wait_for_line(r"export TREX_CONFIG=(\S+)", SOON_S)[1]}
        nodes, ports = {}, {}

        def typed(block):
            block = re.sub(r"800\d", lambda shown: ports[shown[0]], block)
            return run_block(block, tmp_path, PATH=PATH, **cluster)

        def start_nodes(block):
            """On free ports instead of those shown."""
            lines = {line.split()[3]: line.removesuffix("&") for line in block.splitlines()}
            for port, line in lines.items():
                nodes[port] = start(*line.replace(port, "0").split(), **cluster)
            for port in lines:
                ports[port] = nodes[port].wait_for_line(r"on port (\d+)", SOON_S)[1]

        typed(setting)
        start_nodes(two)
        assert typed(write).splitlines() == ['["node-1", "node-2"]'] * 6
        start_nodes(third)
        said = nodes["8003"].wait_for_line(".*on port.*", SOON_S)[0]
        assert [said.replace(ports["8003"], "8003")] == blocks("text", RING)
        gateway = start("python", "-c", blocks("python", RING)[1], **cluster)
        gateway.wait_for_line("^ripe$", SOON_S)
        nodes["8001"].kill()
        assert typed(read).splitlines() == ['"ripe"'] * 6
        with connect_blocking(cluster["TREX_CONFIG"], deadline_s=SOON_S) as client:
            owners = [client.owner(key).replicas for key in FRUITS]
            start_nodes(again)
            assert [client.owner(key).replicas for key in FRUITS] == owners
        own = [key for key, names in zip(FRUITS, owners, strict=True) if "node-1" in names]
        assert own and f"with {own}" in nodes["8001"].output
        assert dev.terminate(SOON_S) == 0
