"""States, queries and answers for the tests of DNS. dnspython's own parser reads each answer."""

import socket
import threading
from random import Random

import dns.message
import dns.query
from msgspec.structs import replace

from tests.helpers.waiting import SOON_S
from trex_paxos.agent.dns.answers import Answers
from trex_paxos.agent.settings import DnsTable
from trex_paxos.core.levels import RINGS_LEVEL
from trex_paxos.core.metadata.commands import (
    ConfigPut,
    MemberJoin,
    RejectedResult,
    decode_result,
    encode_command,
)
from trex_paxos.core.metadata.members.marks import Marks, with_marks
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.metadata.transitions import apply
from trex_paxos.listeners.following.built_rings import BuiltRings
from trex_paxos.listeners.following.ring_versions import RingVersions
from trex_paxos.listeners.view import ListenerView


def query(name, kind="A", **options):
    """A ``name`` without a final dot is below trex.internal."""
    whole = name if name.endswith(".") else f"{name}.trex.internal."
    return dns.message.make_query(whole, kind, **options)


def parsed(answer):
    return dns.message.from_wire(answer, one_rr_per_rrset=True)  # so that duplicates show


def outcome(answer):
    """The sorted records of an answer, or why it has none."""
    if answer.rcode():
        return answer.rcode().name
    return sorted(str(each) for records in answer.answer for each in records) or "NODATA"


def lookup(port, name, kind="A", *, tcp=False, timeout=SOON_S):
    """The outcome of one query to 127.0.0.1, without a retry."""
    send = dns.query.tcp if tcp else dns.query.udp
    return outcome(send(query(name, kind), "127.0.0.1", timeout, port))


def connected(port, kind=socket.SOCK_STREAM):
    sock = socket.socket(type=kind)
    sock.settimeout(SOON_S)
    sock.connect(("127.0.0.1", port))
    return sock


def framed(message):
    return len(message).to_bytes(2) + message


def read_frame(stream):
    return stream.read(int.from_bytes(stream.read(2)))


class World:
    """A state with the rings `web` and `idle`, and an agent's answers from it, without sockets."""

    def __init__(self, agent="agent-1", **table):
        self.answers = Answers(DnsTable(**table), agent, Random(1))
        self.state, self.confirmed = replace(EMPTY, level=RINGS_LEVEL), True
        self._built, self._versions = BuiltRings(), RingVersions()
        self._applying = threading.Lock()
        self.create("web", "idle")

    def apply(self, command):
        with self._applying:
            slot = self.state.slot + 1
            self.state, result, changes = apply(self.state, slot, encode_command(command))
            self._versions = self._versions.after(self.state, changes)
        assert not isinstance(decode_result(result), RejectedResult), decode_result(result)

    def create(self, *rings):
        for each in rings:
            self.apply(ConfigPut(f"ring/{each}/prefix", f"{each}/"))
            self.apply(ConfigPut(f"ring/{each}/tokens_per_weight", "8"))

    def join(self, address, tags="", down=None, ring="web", **fields):
        marks, name = Marks(grace_ms=1000, down=down), f"{ring}/{self.state.slot}"
        attributes = with_marks({"tags": tags}, marks)
        self.apply(MemberJoin(name, address, state=marks.state, attributes=attributes, **fields))
        return name

    def fill(self, count, tags=""):
        for number in range(count):
            self.join(f"127.1.{number // 256}.{number % 256}:80", tags)
        return self

    def view(self):
        with self._applying:
            state, versions = self.state, self._versions
        return ListenerView(
            state.slot, state, self._built, confirmed=self.confirmed, _versions=versions
        )

    def send(self, message, *, is_tcp=False, is_allowed=True):
        return self.answers.answer(message, self.view(), is_tcp=is_tcp, is_allowed=is_allowed)

    def ask(self, name, kind="A", **options):
        asked = query(name, kind, **options)
        answer = parsed(self.send(asked.to_wire()))
        assert asked.is_response(answer)
        return answer

    def get(self, name, kind="A", **options):
        return outcome(self.ask(name, kind, **options))
