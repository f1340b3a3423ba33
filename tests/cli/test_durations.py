"""Every option for a duration takes a unit, in all four programs."""

import re

import pytest
from typer.main import get_command

from tests.helpers.command import Ran
from trex_paxos.cli.__main__ import app as trex
from trex_paxos.dashboard.main import app as dash
from trex_paxos.listeners.__main__ import app as listener
from trex_paxos.voters.__main__ import app as voter


def parsed(app, line):
    command, words = get_command(app), line.split()
    while hasattr(command, "commands"):
        command = command.commands[words.pop(0)]
    return command.make_context("trex", words).params


@pytest.mark.parametrize(
    ("app", "line", "name", "value"),
    [
        (trex, "lock a --deadline 2m -- b", "deadline", 120),
        (trex, "lock a --deadline 2 -- b", "deadline", 2),
        (trex, "lock a --ttl 1500ms -- b 2m", "ttl", 1.5),
        (trex, "lock a --kill-after inf -- b", "kill_after", float("inf")),
        (trex, "lease grant 1h", "ttl", 3600),
        (trex, "ring create a --prefix a/ --remove-after 2h", "remove_after_s", 7200),
        (trex, "ring create a --prefix a/ --report-after-ms 0.7s", "report_after_ms", 700),
        (trex, "ring create a --prefix a/ --report-after-ms 700", "report_after_ms", 700),
        (trex, "cert issue a --role reader --days 48h", "days", 2),
        (listener, "run --name a --dir a --status-interval 30s", "status_interval", 30),
        (dash, "--at 2m", "at", 120),
    ],
)
def test_a_bare_number_keeps_its_unit_and_others_are_converted(app, line, name, value):
    assert parsed(app, line)[name] == value


def test_a_variable_takes_a_unit_too(monkeypatch):
    monkeypatch.setenv("TREX_LOCK_TTL", "1m")
    assert parsed(trex, "lock a -- b")["ttl"] == 60


@pytest.mark.parametrize(("ttl", "why"), [("3x", "such as 30s"), ("5ms", "0.1")])
def test_a_wrong_duration_is_a_usage_error(ttl, why):
    ran = Ran("lock", "a", "--ttl", ttl, "--", "true")
    assert ran.code == 2 and "--ttl" in ran.err and why in ran.err


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("cert issue a --role reader --days 36h", "'36h' is 1.5d"),
        ("ring create a --prefix a/ --remove-after 1500ms", "'1500ms' is 1.5s"),
    ],
)
def test_a_duration_that_must_be_whole_is_shown_in_the_options_unit(line, why):
    ran = Ran(*line.split())
    assert ran.code == 2 and why in ran.err and "whole number" in ran.err


def test_exactly_the_numbers_whose_help_names_a_time_take_units():
    def parameters(command):
        yield from command.params
        for each in getattr(command, "commands", {}).values():
            yield from parameters(each)

    for app in (trex, dash, listener, voter):
        for each in parameters(get_command(app)):
            if each.type_descriptor.validation_annotation in (int, float):
                names_time = re.search(
                    r"(?i)\b(milli)?seconds?\b|\bdays\b|how long", each.help or ""
                )
                assert bool(names_time) == (each.metavar in ("TIME", "TTL")), each.opts
