"""What ``trex agent status`` shows."""

from tests.helpers.command import Ran
from trex_paxos.agent import control


def test_a_flaky_check_is_shown_and_logged(machine):
    # Two of three tries fail, and no slow machine can add enough failures to take it down.
    command = "echo >> tries; test $(($(wc -l < tries) % 3)) = 0"
    machine.member("web", check_command=command, check_interval="20ms", check_failures=30)
    machine.start()
    machine.wait(web="up")
    machine.until(lambda: machine.row("web")["flaky"])
    assert "\n  flaky: the check has failed in " in machine.do("status").out
    machine.until(lambda: "client.member.check_flaky" in machine.log())
    assert machine.row("web")["state"] == "up"


def test_a_failing_check_is_shown_without_a_majority(machine, trex_cluster):
    command = "test ! -e broken || exit 2"
    machine.member("web", check_command=command, check_interval="20ms", ttl=2)
    machine.start()
    machine.wait(web="up")
    trex_cluster.stop(1)
    machine.wait(web="waiting")
    without_voters = machine.row("web")["error"]
    (machine.files / "broken").touch()
    machine.until(lambda: "also fails: the command ended with 2" in machine.row("web")["error"])
    assert without_voters and without_voters in machine.row("web")["error"]


def test_text_of_an_older_agent_forges_no_line(run_dir, monkeypatch):  # noqa: ARG001
    member = {"name": "a", "id": "a\nforged", "state": "up", "unlisted": False}
    answer = {
        "version": "0.8.0",
        "pid": 1,
        "ring": {"age_s": None, "error": ""},
        "members": [member | {"error": "", "output": ""}],
        "files": [{"name": "f\nforged", "to": "out", "error": "one\nfile g: \rtwo\n"}],
    }
    monkeypatch.setattr(control, "ask", lambda *_: answer)
    ran = Ran("agent", "status", "--fail-on-warning")
    assert ran.out.splitlines()[2:] == [
        r"member a: a\nforged is up",
        r"file f\nforged: out",
        "  error: one",
        r"    | file g: \rtwo",
    ]
    assert ran.err.splitlines()[1:] == ["    | forged"]
