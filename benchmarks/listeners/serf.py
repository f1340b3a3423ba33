"""Agents of Serf, against which the cost of an idle listener is measured."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from benchmarks.processes import START_S
from trex_paxos.admin.ports import PortBlock
from trex_paxos.dashboard.local import Child


@contextmanager
def serf_agents(program: str, count: int) -> Iterator[list[Child]]:
    """Agents on 127.0.0.1 that all know each other."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="trex-serf-")))
        ports: list[int] = []
        while len(ports) < 2 * count:
            ports += stack.enter_context(closing(PortBlock())).ports
        agents: list[Child] = []
        for number in range(count):
            name, address = f"agent-{number}", f"127.0.0.1:{ports[number]}"
            command = [program, "agent", f"-node={name}", "-profile=lan"]
            command += [f"-bind={address}", f"-advertise={address}"]
            command += [f"-rpc-addr=127.0.0.1:{ports[count + number]}"]
            if number:
                command.append(f"-join=127.0.0.1:{ports[0]}")
            agent = Child(name, command, folder / f"{name}.log", {})
            stack.callback(agent.kill)
            agents.append(agent)
            agent.wait_for_line(f"EventMemberJoin: {name} ", START_S)
        for agent in agents:
            for other in agents:
                agent.wait_for_line(f"EventMemberJoin: {other.name} ", START_S)
        yield agents
