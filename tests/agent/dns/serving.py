"""The real sockets and loop of DNS, in a thread of the test."""

from contextlib import ExitStack, closing, contextmanager

import anyio
from anyio.from_thread import start_blocking_portal

from tests.helpers.waiting import SOON_S
from trex_paxos.admin.ports import PortBlock
from trex_paxos.agent.dns.port import DnsPort
from trex_paxos.agent.dns.sockets import bound
from trex_paxos.agent.settings import DnsTable
from trex_paxos.runtime.aio.loop_thread import loop_options


@contextmanager
def serving(view):
    """Yields the ``DnsPort`` and its number."""
    with ExitStack() as stack:
        number = stack.enter_context(closing(PortBlock())).ports[0]
        keys = f"udp:127.0.0.1:{number}", f"tcp:127.0.0.1:{number}"
        sockets = [stack.enter_context(bound(each, "")) for each in keys]
        portal = stack.enter_context(start_blocking_portal(backend_options=loop_options()))
        port, stopping = DnsPort(DnsTable(), "agent-1", view), portal.call(anyio.Event)
        running = portal.start_task_soon(port.run, sockets, stopping)
        try:
            yield port, number
        finally:
            portal.call(stopping.set)
            running.result(SOON_S)
