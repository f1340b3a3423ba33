"""A service's machine, called directly as a voter and a proxy would call it."""

from trex_paxos.core.metadata.calls import Raised, Returned, decode_call_result
from trex_paxos.core.metadata.commands import LevelRaise, encode_command

try:
    from trex_paxos.service.calls.outcomes import error_of
    from trex_paxos.service.shards.machine import machine_for
except ModuleNotFoundError:  # a test runs this module with the code of an earlier release
    from trex_paxos.service.outcomes import error_of
    from trex_paxos.service.sharded import machine_for


class Local:
    def __init__(self, cls, level=1):
        self.machine = machine_for(cls)
        self.slot = self.time_ms = 0
        self.machine.slot_time_ms = lambda: self.time_ms
        if level > 1:
            self.apply(encode_command(LevelRaise(level)))

    def apply(self, command):
        self.slot += 1
        return self.machine.apply(self.slot, command)

    def result(self, name, /, *args, **kwargs):
        """The decoded result of a call, in its wire form."""
        method = self.machine.service.methods[name]
        run = self.apply if method.is_command else self.machine.query
        return decode_call_result(run(method.encode_call(args, kwargs)))

    def __call__(self, name, /, *args, **kwargs):
        result, service = self.result(name, *args, **kwargs), self.machine.service
        if isinstance(result, Raised):
            raise error_of(result, service)
        assert isinstance(result, Returned), result
        return service.methods[name].result.decode(result.value)

    def snapshot(self):
        return b"".join(self.machine.snapshot())

    def restored(self, cls=None):
        """Another replica that starts from a snapshot of this one."""
        other = type(self)(cls or self.machine.service.cls)
        other.machine.restore(self.snapshot())
        other.slot, other.time_ms = self.slot, self.time_ms
        return other
