"""The processes that hold leases, lean or real, and the orders that both kinds take.

An order is a line of a process's input. The process answers with a :class:`Report` in JSON.

    ramp VOTER   start the holders a few at a time, at that leader
    start        start all holders at once
    read COUNT   COUNT lean holders of each process read without a pause, for 10 s
    look         only report
    expect       count only renewals that are asked for from now on
    take         report, and then count losses and events from zero
"""

from __future__ import annotations

import itertools
import math
import subprocess
import sys
from collections import Counter
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from benchmarks.crowd.cluster import FOLDER, LEAN_ADDRESSES
from trex_paxos.admin.authority import AUTHORITY_FOLDER, AUTHORITY_KEY_FILE
from trex_paxos.core.access.grants import Grant, uri_of
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.metadata import commands
from trex_paxos.core.wire.messages import Status
from trex_paxos.runtime.identity.credentials import AUTHORITY_FILE

TTL_S = 10
GRACE_S = 600
"""Longer than any scene, so that no member is removed."""
IN_ONE_PROCESS = 2500
"""Each holder needs an open file for each voter, and more during a search."""
ANY_MEMBER, ANY_LEASE = "m00000", 2_000_000_000
"""A lean holder replaces these in the encoded commands."""
KNOWS_FLEETS = "clients" in Status.__struct_fields__
"""False if this process runs the client of 0.9.0. The lean holders then behave as that."""
DOUBTS_CONNECTIONS = "has_few_askers" in Status.__struct_fields__
"""The same for the client of 0.10.0."""


class Report(msgspec.Struct):
    """What some holders say of themselves."""

    holders: dict[str, int]
    """How many have "joined", have "renewed" since `expect`, are connected "direct" to the leader,
    have all "spares", and have had a lease that has "lapsed" or "ended" since `take`."""
    events: dict[str, int]
    """How often they did something since `take`, such as "connects"."""
    gap_s: float
    """The longest time from asking for a renewal until the answer to the next."""


class Holders:
    """Processes that play ``count`` holders, once they get the order to start."""

    def __init__(self, count: int, programs: Sequence[Sequence[str]]) -> None:
        self.count = count
        self._programs = programs
        self.processes = [
            subprocess.Popen(
                program,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
                start_new_session=True,  # as the voters: Linux shares the processor among sessions
            )
            for program in programs
        ]
        self.order("look")  # waits until they are loaded

    @property
    def program(self) -> str:
        """The file that the processes run."""
        return self._programs[0][0]

    def order(self, words: str) -> Report:
        """Give all processes an order, and add up their reports."""
        for process in self.processes:
            print(words, file=process.stdin, flush=True)
        reports = [
            msgspec.json.decode(process.stdout.readline(), type=Report)
            for process in self.processes
        ]
        return Report(
            sum((Counter(each.holders) for each in reports), Counter()),
            sum((Counter(each.events) for each in reports), Counter()),
            max(each.gap_s for each in reports),
        )

    def have_all(self, *states: str) -> bool:
        """True if each holder is in these states of :attr:`Report.holders`."""
        found = self.order("look").holders
        return all(found[state] == self.count for state in states)

    def successors(self) -> Holders:
        """New processes for the same members."""
        return Holders(self.count, self._programs)

    def kill(self) -> None:
        """End the processes at once."""
        for process in self.processes:
            process.kill()
            process.communicate()


def real_holders(count: int) -> Holders:
    """Clients of the product, all in one process."""
    return Holders(count, [[sys.executable, "-m", "benchmarks.crowd.real", str(count)]])


def member_names(count: int, prefix: str) -> list[str]:
    """The ids of lean holders' members."""
    return [f"{prefix}{number:05}" for number in range(count)]


def lean_holders(
    count: int,
    cluster: ClusterConfig,
    program: str,
    *,
    prefix: str = "m",
    shares_certificate: bool = False,
) -> Holders:
    """Imitations of clients. ``program`` was built from ``lean/``."""
    names, key = member_names(count, prefix), Ed25519PrivateKey.generate()
    machines = _machines(names, key, cluster, shares_certificate=shares_certificate)
    plan = {
        "Cluster": cluster.cluster_id_bytes,
        "Voters": [f"{each.host}:{each.client_port}" for each in cluster.voters],
        "TTL": TTL_S,
        "KnowsFleets": KNOWS_FLEETS,
        "DoubtsConnections": DOUBTS_CONNECTIONS,
        "Key": key.private_bytes_raw(),
        "Texts": _texts(),
        "AnyMember": ANY_MEMBER,
        "AnyLease": ANY_LEASE,
        "StatusFields": {name: at for at, name in enumerate(Status.__struct_fields__, 1)},
    }
    parts = math.ceil(count / IN_ONE_PROCESS)
    files = [Path(f"plan-{prefix}{part}.json") for part in range(parts)]
    for part, file in enumerate(files):
        file.write_bytes(msgspec.json.encode(plan | {"Machines": machines[part::parts]}))
    return Holders(count, [[program, str(file)] for file in files])


def _texts() -> dict[str, bytes]:
    """The commands and questions of a holder."""
    marks = {"trex.grace_ms": str(GRACE_S * 1000), "trex.lease": str(ANY_LEASE)}
    is_alive = (commands.LeaseCompare(ANY_LEASE, alive=True),)
    join = commands.MemberJoin(ANY_MEMBER, "10.80.0.2:80", attributes=marks)
    update = commands.MemberUpdate(ANY_MEMBER, state="up", attributes=marks)
    return {
        "grant": commands.encode_command(commands.LeaseGrant(TTL_S * 1000)),
        "join": commands.encode_command(commands.Txn(is_alive, (join,), ())),
        "update": commands.encode_command(commands.Txn(is_alive, (update,), ())),
        "member": commands.encode_question(commands.MemberGet(ANY_MEMBER)),
        "lease": commands.encode_question(commands.LeaseGet(ANY_LEASE)),
    }


def _machines(
    names: Sequence[str],
    key: Ed25519PrivateKey,
    cluster: ClusterConfig,
    *,
    shares_certificate: bool,
) -> list[object]:
    """A name, an address and a certificate for each holder. `trex cert issue` would take long."""
    folder = FOLDER / AUTHORITY_FOLDER
    authority = x509.load_pem_x509_certificate((folder / AUTHORITY_FILE).read_bytes())
    authority_key = load_pem_private_key((folder / AUTHORITY_KEY_FILE).read_bytes(), None)
    now = datetime.now(UTC)

    def certificate(name: str) -> bytes:
        uri = uri_of(Grant(name, "writer", follows=True), cluster.cluster_id_bytes)
        rights = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)])
        return (
            x509.CertificateBuilder()
            .issuer_name(authority.subject)
            .subject_name(x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)]))
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(days=1))
            .not_valid_after(now + timedelta(days=300))
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(rights, critical=False)
            .sign(authority_key, None)
            .public_bytes(Encoding.DER)
        )

    shared = certificate("fleet") if shares_certificate else None
    return [
        {"Name": name, "Address": address, "Certificate": shared or certificate(name)}
        for name, address in zip(names, itertools.cycle(LEAN_ADDRESSES))
    ]
