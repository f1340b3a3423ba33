"""`deploy/trex-shape-link`, with the real `tc` in a network namespace."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[2] / "deploy" / "trex-shape-link"
OTHER, VOTERS, ARCHIVE = "7472:10", "7472:15", "7472:20"
SEND = """
import socket, sys
host, port = sys.argv[1], int(sys.argv[2])
family = socket.AF_INET6 if ":" in host else socket.AF_INET
with socket.create_server((host, port), family=family) as server:
    with socket.create_connection((host, port)) as client, server.accept()[0] as served:
        served.sendall(bytes(20_000))
        client.recv(20_000, socket.MSG_WAITALL)
"""


def run(commands):
    """Run shell commands in a new network namespace. `shape` is the script."""
    start = f'shape() {{ "{SCRIPT}" "$@"; }}; ip link set lo up; '
    command = ["unshare", "--net", "sh", "-ec", start + commands, sys.executable, SEND]
    return subprocess.run(command, capture_output=True, text=True, timeout=60)


def output(commands):
    ran = run(commands)
    assert (ran.returncode, ran.stderr) == (0, "")
    return ran.stdout


@pytest.fixture(scope="module", autouse=True)
def needs_tc():
    if not shutil.which("unshare") or run("tc qdisc add dev lo root htb").returncode:
        pytest.skip("needs root, unshare, and tc with htb")


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
@pytest.mark.parametrize(
    ("port", "voters", "expected"),
    [
        (7402, "", ARCHIVE),
        (7402, "127.0.0.2 ::2", ARCHIVE),
        (7402, "127.0.0.2 127.0.0.1 ::1", VOTERS),
        (7401, "127.0.0.1 ::1", OTHER),
    ],
)
def test_only_the_archive_port_gets_the_lower_priority(host, port, voters, expected):
    send = f'shape lo 100mbit 7402 {voters}; "$0" -c "$1" {host} {port}'
    words = output(f"{send}; tc -s class show dev lo classid {expected}").split()
    assert int(words[words.index("Sent") + 1]) > 20_000
    assert words[words.index("prio") + 1] == {OTHER: "0", VOTERS: "1", ARCHIVE: "2"}[expected]


def test_a_second_run_sets_the_new_rate():
    classes = output("shape lo 100mbit 7402; shape lo 1gbit 7402; tc class show dev lo")
    assert classes.count("ceil 900Mbit") == 4
    assert "prio 2 rate 180Mbit" in classes


def test_the_archives_queue_holds_200_ms():
    qdiscs = json.loads(output("shape lo 100mbit 7402; tc -j qdisc show dev lo"))
    (queue,) = (each for each in qdiscs if each["kind"] == "bfifo")
    assert (queue["parent"], queue["options"]["limit"]) == (ARCHIVE, 90_000_000 // 8 // 5)


def test_other_traffic_is_queued_fairly_also_after_a_second_run():
    if run("tc qdisc add dev lo root fq_codel").returncode:
        pytest.skip("the kernel lacks fq_codel")
    qdiscs = json.loads(output("shape lo 1gbit 7402; shape lo 2gbit 7402; tc -j qdisc show dev lo"))
    assert [each["parent"] for each in qdiscs if each["kind"] == "fq_codel"] == [OTHER]


def test_a_warning_names_the_interface_that_leads_to_a_voter():
    links = (
        "ip link add name card type veth peer name tunnel; ip link set card up; "
        "ip link set tunnel up; ip address add 10.9.0.1/24 dev tunnel; "
    )
    if run(links).returncode:
        pytest.skip("the kernel lacks veth")
    ran = run(f"{links} shape card 100mbit 7402 10.9.0.2")
    assert ran.returncode == 0 and "the route to 10.9.0.2 uses tunnel, not card" in ran.stderr
    # The machine's own address, and an address without a route, cause no warning.
    assert output(f"{links} shape tunnel 100mbit 7402 10.9.0.2 10.9.0.1 10.8.0.2") == ""


def test_a_very_fast_link_is_accepted():
    assert "ceil 360Gbit" in output("shape lo 400gbit 7402; tc class show dev lo")


def test_undo_restores_the_default_and_keeps_rules_for_incoming_traffic():
    show = "tc qdisc add dev lo ingress; {} tc -j qdisc show dev lo"
    undone = output(show.format("shape lo 100mbit 7402; shape --undo lo;"))
    assert undone == output(show.format(""))


@pytest.mark.parametrize(
    "setup",
    [
        "tc qdisc add dev lo root pfifo",
        "shape lo 1gbit 7402; tc qdisc add dev lo parent 7472:15 pfifo",
    ],
)
def test_an_operators_setup_is_replaced_only_on_request(setup):
    ran = run(f"{setup}; shape lo 100mbit 7402 || echo $?; tc qdisc show dev lo")
    assert ran.stdout.startswith("1\n") and "pfifo" in ran.stdout
    assert "pass --replace" in ran.stderr
    shown = output(f"{setup}; shape --replace lo 100mbit 7402; tc -j qdisc show dev lo")
    assert {each["kind"] for each in json.loads(shown)} - {"fq_codel"} == {"htb", "bfifo"}


def test_undo_leaves_an_operators_setup_alone():
    shown = output("tc qdisc add dev lo root handle 1: htb; shape --undo lo; tc qdisc show dev lo")
    assert "Nothing to undo" in shown and "htb 1: root" in shown


@pytest.mark.parametrize(
    "words",
    [
        *("", "--undo", "lo 100mbit", "lo 100 7402", "lo 100mbps 7402", "lo 0mbit 7402"),
        *("lo 1gbit 0", "lo 1gbit 65536", "lo 1gbit port", "--force lo 1gbit 7402"),
        *("lo 1gbit 7402 voter-2", "lo 1gbit 7402 10.0.0.256", "--undo lo 1gbit 7402"),
    ],
)
def test_bad_arguments_print_the_usage(words):
    ran = run(f"shape {words}")
    assert ran.returncode == 2 and "Usage" in ran.stderr
