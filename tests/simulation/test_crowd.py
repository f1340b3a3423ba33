"""Crowds of simulated listeners: what reaches a voter stays within its limits, and none starves."""

from __future__ import annotations

import json
import xml.etree.ElementTree as ET

import pytest

from tests.simulator.crowd.__main__ import main
from tests.simulator.crowd.outages import OUTAGES
from tests.simulator.crowd.world import SCENARIOS, WAYS, Options, simulate
from trex_paxos.core.stream.freshness import OLD_MS
from trex_paxos.core.stream.roster import REPORTS_PER_S_MAX
from trex_paxos.core.stream.turns import turns_ms
from trex_paxos.listeners.source.upstream import PATH_MAX, UpstreamChoice
from trex_paxos.voters.archive.rate_limit import BYTES_PER_S_MAX
from trex_paxos.voters.net.frame_server import GREETINGS_BURST, GREETINGS_PER_S

CASES = [(way, scenario) for way in WAYS for scenario in (*SCENARIOS, "repair")]
LAST_S = {"loss": 4, "datagram": 2, "repair": 2, "switch": 15, "start": 60, "relays": 15}


def check(options: Options) -> dict:
    row = simulate(options)
    worst, starts = row["worst_second"], options.scenario == "start"
    assert row["starved"] == 0
    assert row["last_ms"]["max"] <= 1000 * LAST_S[options.scenario]
    assert row["depth"] <= PATH_MAX
    assert not any(row["overflow"]), "where relays can be reached, they come first"
    assert worst["requests"] <= 60
    assert worst["reports"] <= (2 if starts else 1.5) * REPORTS_PER_S_MAX
    assert worst["handshakes"] <= GREETINGS_PER_S + GREETINGS_BURST + 1
    assert worst["bytes_out"] <= 1.2 * BYTES_PER_S_MAX, "the stream and small answers come on top"
    if starts:  # nobody knows of the crowd yet, and the kernel drops what is too much
        # A first search by unicast alone sends three SYNs to each of five archives.
        assert row["all_voters"]["connects"] <= 25 * options.listeners
        assert row["total"]["handshakes_in_vain"] <= row["total"]["handshakes"] / 3
    else:
        assert worst["connects"] <= 1.5 * GREETINGS_PER_S
        assert row["listed"] == options.listeners
    return row


@pytest.mark.parametrize(("way", "scenario"), CASES)
def test_a_hundred(way, scenario):
    check(Options(100, way, scenario, rate=4, seconds=7))


@pytest.mark.parametrize(("way", "scenario"), CASES)
def test_a_thousand_around_three_voters(way, scenario):
    row = check(Options(1000, way, scenario, voters=3, rate=4, seconds=5))
    if scenario in ("datagram", "repair"):
        assert row["last_ms"]["max"] > 2, "the datagram was lost"
        assert row["total"]["catchups"] <= (0 if way == "multicast" else 100)


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(("way", "scenario"), CASES)
def test_ten_thousand(way, scenario):
    check(Options(10_000, way, scenario))


def behind_firewalls(listeners: int, scenario: str, closed: float = 1, **more) -> dict:
    options = Options(listeners, "unicast", scenario, voters=3, rate=2, closed=closed, **more)
    return simulate(options)


@pytest.mark.parametrize("scenario", ["calm", "start", "switch", "datagram"])
@pytest.mark.parametrize("closed", [1, 0.7])
def test_machines_that_reach_only_their_voters_all_get_the_stream(scenario, closed):
    row = behind_firewalls(300, scenario, closed, seconds=30 if scenario == "start" else 10)
    assert (row["starved"], row["listed"]) == (0, 300)
    assert row["last_ms"]["max"] <= 1000 * LAST_S.get(scenario, 1)
    assert sum(row["overflow"]) > 0


def test_without_the_last_resort_only_the_archives_usual_places_are_served(monkeypatch):
    monkeypatch.setattr(UpstreamChoice, "_needs_last_resort", False)
    row = behind_firewalls(300, "calm", seconds=5, seconds_max=5)
    assert row["starved"] == 300 - 3 * 64


def test_a_dead_voters_followers_spread_over_the_other_overflows():
    row = behind_firewalls(600, "dead")
    _, *others = row["overflow"]
    assert row["starved"] == 0
    assert row["oldest_ms"] <= OLD_MS
    assert max(others) < 1.3 * min(others)


def test_nobody_stays_in_the_overflow_once_relays_can_be_reached():
    row = behind_firewalls(300, "opened", seconds=50)
    assert (row["starved"], row["overflow"]) == (0, [0, 0, 0])
    assert row["last_ms"]["max"] < 100, "the move interrupts no stream"


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("scenario", ["start", "switch", *OUTAGES])
def test_a_thousand_behind_firewalls(scenario):
    assert behind_firewalls(1000, scenario)["starved"] == 0


def check_outage(listeners: int, way: str, outage: str, voters: int = 5) -> None:
    row = simulate(Options(listeners, way, outage, voters=voters, rate=1))
    worst = row["worst_second"]
    assert row["starved"] == 0
    assert row["depth"] <= PATH_MAX
    # When no feed is left, all listeners must connect again, and they take turns for that.
    no_feed_left = (way, outage) == ("unicast", "all")
    assert 0 < row["oldest_ms"] <= OLD_MS + (turns_ms(listeners, voters) if no_feed_left else 0)
    assert worst["requests"] <= 60
    assert worst["reports"] <= 2.5 * REPORTS_PER_S_MAX, "a restarted leader knows few listeners"
    assert row["total"]["connects"] / row["simulated_s"] <= 0.75 * GREETINGS_PER_S
    if outage in ("isolated", "dead"):
        assert worst["connects"] <= (0 if way == "multicast" else GREETINGS_PER_S)
    else:  # a machine that returns gets the repeated SYNs of the last seconds at once
        assert worst["connects"] <= 4 * GREETINGS_PER_S
    if (way, outage) == ("multicast", "majority"):
        assert row["total"]["follows"] == 0, "unicast would bring no leader either"


@pytest.mark.parametrize("outage", OUTAGES)
@pytest.mark.parametrize("way", WAYS)
def test_a_small_crowd_loses_voters(way, outage):
    check_outage(400, way, outage, voters=3)


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("outage", OUTAGES)
@pytest.mark.parametrize("way", WAYS)
def test_ten_thousand_lose_voters(way, outage):
    check_outage(10_000, way, outage)


def test_the_command_repeats_its_figures_plots_them_and_fails_if_listeners_starve(capsys, tmp_path):
    arguments = ["--listeners", "10", "40", "--scenario", "switch", "--json"]
    assert main([*arguments, "--plot", str(tmp_path / "plot.svg")]) == 0
    printed = capsys.readouterr().out
    assert [json.loads(line)["listeners"] for line in printed.splitlines()] == [10, 40] * 2
    assert "Simulated" in "".join(ET.parse(tmp_path / "plot.svg").getroot().itertext())
    assert main(arguments) == 0
    assert capsys.readouterr().out == printed
    assert main([*arguments[:-1], "--seconds", "4", "--seconds-max", "4"]) == 1
    assert "starve" in capsys.readouterr().out
