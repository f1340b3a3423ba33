"""``just simulate`` plays the seeds that it is told, and hides no failure. ``just soak`` too."""

import subprocess
import sys
from collections import Counter

import pytest

from tests.core.engine.simulation import world as engines
from tests.helpers.releases import ROOT
from tests.simulate.__main__ import main
from tests.simulate.catalogue import KNOWN, SIMULATORS, Played
from tests.simulator import world as paxos
from tests.simulator.overload import trial
from tests.simulator.replica import Replica
from tests.tooling import soak

pytestmark = pytest.mark.computes


@pytest.fixture
def simulate(capsys):
    """Runs a command in this process. Returns its exit code and its output."""

    def run(words):
        return main([*words.split(), "--jobs", "1"]), capsys.readouterr().out

    return run


def plant(monkeypatch, play, name="paxos"):
    monkeypatch.setitem(SIMULATORS, name, SIMULATORS[name]._replace(play=play))


def test_without_a_name_all_simulators_are_listed(capsys):
    assert main([]) == 0
    listed = capsys.readouterr().out.split("\n\n")[0]
    assert [line.split()[0] for line in listed.splitlines()] == list(SIMULATORS)


@pytest.mark.parametrize(
    ("words", "seeds"),
    [("--seed 50", [50]), ("--seed 50 --seeds 2", [50, 51]), ("--seeds 2", [0, 1])],
)
def test_each_simulator_plays_exactly_the_seeds_that_are_named(simulate, monkeypatch, words, seeds):
    played = []

    def play(seed):
        played.append(seed)
        return Played()

    for name in SIMULATORS:
        plant(monkeypatch, play, name)
        assert simulate(f"{name} {words}")[0] == 0
    assert played == seeds * len(SIMULATORS)


@pytest.mark.parametrize("words", ["--seed 5", "paxos --seeds 0", "nodes --events 9", "nothing"])
def test_a_command_that_would_not_do_what_it_says_is_refused(words):
    with pytest.raises(SystemExit, match="2"):
        main(words.split())


@pytest.mark.parametrize("error", [AssertionError, KeyError, pytest.skip.Exception])
def test_a_failure_prints_its_replay_and_the_run_goes_on(simulate, monkeypatch, error):
    def play(seed, events):
        if (seed, events) == (4, 300):
            raise error("planted")
        return Played(Counter(slots=1, worst_wait=seed))

    plant(monkeypatch, play)
    code, said = simulate("paxos --seed 3 --seeds 3 --events 300")
    assert code == 1 and "planted" in said and "1 of 3 seeds failed" in said
    assert " 2 slots" in said and " 5 worst_wait" in said
    replay = said.split("To replay it: just simulate ")[1].splitlines()[0]
    code, said = simulate(replay)
    assert code == 1 and "planted" in said and "1 of 1 seeds failed" in said


@pytest.mark.parametrize(
    ("words", "missed", "code"),
    [
        ("--seed 7", ["copies"], 0),
        ("--seed 7", [], 1),
        ("--seed 7", ["normal"], 1),
        ("--seed 7", ["copies", "normal"], 1),
        ("--seed 8", ["copies"], 1),
        ("--seed 7 --events 9", ["copies"], 1),
    ],
)
def test_a_listed_seed_must_miss_exactly_its_figures(simulate, monkeypatch, words, missed, code):
    monkeypatch.setitem(KNOWN, ("paxos", 7), {"copies"})
    plant(monkeypatch, lambda _seed, **_: Played(missed=dict.fromkeys(missed, "too many")))
    assert simulate(f"paxos {words}")[0] == code


def test_each_known_failure_is_played_by_the_night():
    for (name, seed), figures in KNOWN.items():
        assert figures and seed < SIMULATORS[name].night_seeds


def falsify_states(monkeypatch):
    """From the last comparison on, the replicas differ from a replay of the log."""
    check_end, machine_bytes = paxos.World.check_end, Replica.machine_bytes

    def check_false_states(world):
        def false_bytes(replica):
            return machine_bytes(replica) if replica is world.observer.replayed else b"false"

        monkeypatch.setattr(Replica, "machine_bytes", false_bytes)
        check_end(world)

    monkeypatch.setattr(paxos.World, "check_end", check_false_states)


def test_a_missed_figure_hides_no_breach_of_safety_even_if_it_is_known(simulate, monkeypatch):
    monkeypatch.setattr(trial, "COPIES_MAX", 0.5)
    monkeypatch.setitem(KNOWN, ("overload", 95), {"copies"})
    code, said = simulate("overload --seed 95")
    assert code == 0 and "known to miss: copies" in said
    falsify_states(monkeypatch)
    code, said = simulate("overload --seed 95")
    assert code == 1 and "is not what a replay gives" in said


def test_voters_that_make_no_progress_are_still_compared(simulate, monkeypatch):
    monkeypatch.setattr(paxos, "PATIENCE", -(10**9))
    code, said = simulate("paxos --seed 2")
    assert code == 1 and "no progress" in said and "replay gives" not in said
    falsify_states(monkeypatch)
    assert "is not what a replay gives" in simulate("paxos --seed 2")[1]


def test_engines_that_make_no_progress_are_still_compared(simulate, monkeypatch):
    monkeypatch.setattr(engines, "PROGRESS_TICKS", 0)
    code, said = simulate("engines --seed 1")
    assert code == 1 and "no progress" in said
    monkeypatch.setattr(engines.Judge, "knows", lambda *_: False)
    assert " differs\n" in simulate("engines --seed 1")[1]


def test_seeds_run_in_two_processes_and_simulated_voters_log_nothing():
    """In seed 5, a disk hangs for so long that its voter warns."""
    command = [sys.executable, "-m", "tests.simulate", "overload", "--only-faults"]
    command += ["--seed", "5", "--seeds", "2"]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert ran.returncode == 0 and "0 of 2 seeds failed" in ran.stdout, ran
    assert "voter." not in ran.stderr


def test_the_soak_goes_on_after_a_failed_part_and_names_it(monkeypatch, capfd):
    parts = {
        "broken": soak.Part("no_such_module", short=""),
        "only-at-night": soak.Part("no_such_module"),
        "sound": soak.Part("platform", short=""),
    }
    monkeypatch.setattr(soak, "PARTS", parts)
    assert soak.main(["short"]) == 1
    said = capfd.readouterr().out
    assert "== sound: passed" in said and said.endswith("just soak short broken\n")
    assert soak.main(["night", "sound"]) == 0
