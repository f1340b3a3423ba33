"""A voter of ``trex dev``: ``trex-voter``, with a check of the service's state."""

from __future__ import annotations

import logging

from trex_paxos.service.dev.run import STATE_EVENT
from trex_paxos.service.dev.state_check import StateCheck
from trex_paxos.voters.__main__ import app, main
from trex_paxos.voters.logs import log


def _report(why: str) -> None:
    log(logging.ERROR, STATE_EVENT, why=why)


if __name__ == "__main__":
    app.info.context_settings["obj"] = lambda cls: StateCheck(cls, _report).machine()  # type: ignore[index]
    main()
