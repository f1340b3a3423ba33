"""``trex shards``, which halts in a step of a move, so that a trial can kill something there.

Arguments: the step, the moment ("sent": before its answer is read; "done": after), and the
arguments of ``trex``. It prints a line at each halt. SIGUSR1 makes it continue; SIGUSR2 makes it
continue without halting again.
"""

import asyncio
import signal
import sys

from trex_paxos.commands import trex
from trex_paxos.core.metadata.calls import BucketStep, encode_request
from trex_paxos.service.shards.mover import Mover


def main(step: str, moment: str) -> None:
    submit = Mover._submit
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1, signal.SIGUSR2})
    halts = True

    async def halting(mover, group, request):
        nonlocal halts
        if not isinstance(request, BucketStep):
            return await submit(mover, group, request)
        print(f"\nbucket {request.bucket}", flush=True)
        if request.step != step or not halts:
            return await submit(mover, group, request)
        ticket = await group.driver.begin(encode_request(request))
        while not (ticket.call.end or (moment == "sent" and ticket.call.copies)):
            await asyncio.sleep(0)
        print(f"halted at {group.name}", flush=True)
        halts = signal.sigwait({signal.SIGUSR1, signal.SIGUSR2}) == signal.SIGUSR1
        return await group.driver.finish(ticket, mover._left_s)

    Mover._submit = halting
    trex()


if __name__ == "__main__":
    main(sys.argv.pop(1), sys.argv.pop(1))
