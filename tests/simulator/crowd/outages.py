"""Voters that are lost to a crowd. The leader is always among them, which is the harder case."""

from __future__ import annotations

from trex_paxos.core.cluster import TimingConfig
from trex_paxos.core.stream.roster import Roster

OUTAGES = {
    "isolated": "a voter loses the other voters",
    "dead": "a voter's machine dies",
    "majority": "a majority is away for 30 s",
    "all": "all voters are away for 30 s",
}
AWAY_MS = 30_000
TIMING = TimingConfig()
ELECTION_MS = TIMING.election_ticks_max * TIMING.tick_ms


def begin_outage(crowd) -> None:
    """Take away the voters that the crowd's scenario names."""
    scenario, voters = crowd.options.scenario, crowd.voters
    leader, crowd.leader = crowd.leader, None
    for voter in voters:
        voter.lost_ms = crowd.clock.now
    for listener in crowd.listeners:
        listener.fall_out()
    if scenario == "isolated":
        leader.is_isolated = True
        crowd.clock.after(ELECTION_MS, _elect, crowd)
    elif scenario == "dead":
        leader.die()
        crowd.clock.after(ELECTION_MS, _elect, crowd)
    else:
        away = voters if scenario == "all" else voters[: len(voters) // 2 + 1]
        for voter in away:
            voter.die()
        crowd.majority_ms = crowd.clock.now + AWAY_MS
        crowd.clock.after(AWAY_MS, _restart, crowd, away)


def _restart(crowd, away) -> None:
    for voter in away:
        voter.up = voter.fed = True
    # The next leader is a restarted voter, which does not know how many listeners there are.
    crowd.roster = Roster()
    crowd.clock.after(ELECTION_MS, _elect, crowd)


def _elect(crowd) -> None:
    majority = [each for each in crowd.voters if each.up and not each.is_isolated]
    crowd.leader = majority[0]
    for voter in majority:
        voter.lost_ms = None
        voter.begin_beats()
