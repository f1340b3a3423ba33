# ruff: noqa: E501 - the edits are lines of the sources
"""Mutants of how a listener follows without multicast: the rule each breaks, and the test."""

from __future__ import annotations

from typing import Final

from tests.mutants.sources import RELAY, SOURCE, one

WAY, FOLLOWING = "listeners/source/mode.py", "listeners/source/unicast.py"
_WAY, _UNICAST = "listeners/source/test_mode.py::", "listeners/source/test_unicast.py::"

FOLLOW: Final = (
    one(
        "way-flaps",
        "multicast that was lost again too soon must arrive for longer before it is used",
        WAY,
        "min(2 * self._steady_s, STEADY_S_MAX) if too_soon else STEADY_S",
        "STEADY_S",
        _WAY + "test_multicast_that_comes_and_goes_makes_nobody_flap",
    ),
    one(
        "other-voters-hide-a-lost-leader",
        "multicast is lost when the leader is not heard, whoever else is",
        WAY,
        "            self._other_s = now_s\n            return\n",
        "            self._other_s = now_s\n",
        _WAY + "test_a_leader_that_others_hear_and_this_one_does_not_is_lost",
    ),
    one(
        "break-counts-as-steady",
        "multicast is steady only if it arrived without a break",
        WAY,
        "            self._since_s = now_s\n",
        "            pass\n",
        _WAY + "test_multicast_is_chosen_again_once_it_is_steady",
    ),
    one(
        "silent-relay-is-followed",
        "who brings nothing that voters say is left for another",
        FOLLOWING,
        " and self._loop.time() - self._fed_s > UNFED_S:",
        " and not datagrams:",
        _UNICAST + "test_who_brings_nothing_that_voters_say_is_left_for_another",
        dies_of="TimeoutError",
    ),
    one(
        "follows-itself",
        "nobody is followed who gets the stream through this listener",
        FOLLOWING,
        "        return self._follow.instance in feed.path or len",
        "        return len",
        _UNICAST + "test_who_gets_the_stream_through_this_listener_is_left_for_another",
        dies_of="TimeoutError",
    ),
    one(
        "held-up-relay-holds-up-others",
        "a relay carries on what it hears, however far behind it is itself",
        SOURCE,
        "        if self._fanout.followers:\n            self._fanout.carry(self._sealed(datagrams), own=False)\n",
        "        if self._fanout.followers and taken:\n            self._fanout.carry(self._sealed(datagrams), own=False)\n",
        _UNICAST + "test_a_relay_that_is_held_up_holds_up_nobody_else",
    ),
    one(
        "last-report-is-lost",
        "by unicast, too, voters hear that a listener leaves",
        SOURCE,
        "            feed.send((data,))\n",
        "            feed.send(() if getattr(message, 'leaving', False) else (data,))\n",
        _UNICAST + "test_it_says_who_carries_the_stream_and_voters_hear_its_reports_to_the_last",
        dies_of="TimeoutError",
    ),
    one(
        "revoked-follower-stays",
        "a follower leaves when its certificate is revoked",
        RELAY,
        "lambda: _helped(holder, revoked)",
        "lambda: bool(holder)",
        "listeners/source/test_relay.py::test_a_relay_drops_a_follower_whose_certificate_is_revoked",
    ),
)
