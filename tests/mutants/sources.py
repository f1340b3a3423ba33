"""The files that mutants change, by the names the catalogues use."""

from __future__ import annotations

from tests.mutants.tree import Mutant

PAXOS, QUORUM, STATE = (
    "trex_core/paxos/algorithm.py",
    "trex_core/quorum.py",
    "trex_core/paxos/state.py",
)
INVARIANTS, LEARNER = "trex_core/paxos/invariants.py", "trex_core/stream/learner.py"
SILENCE = "trex_core/stream/read_batching.py"
PROOF, SEAL, SHELF = (
    "trex_core/stream/proof.py",
    "trex_core/wire/crypto.py",
    "trex_core/stream/repair_cache.py",
)
SESSIONS, SNAPSHOT, WIRE = (
    "trex_core/sessions.py",
    "trex_core/snapshot.py",
    "trex_core/wire/frames.py",
)
ACCESS, ROSTER = "trex_core/access.py", "trex_core/stream/roster.py"
METADATA, RING = "trex_core/metadata/state.py", "trex_core/metadata/ring.py"
MACHINE, MAPS = "trex_core/machine.py", "trex_core/maps.py"
JOURNAL, SNAPSHOTS = "voters/storage/journal.py", "voters/storage/snapshots.py"
ARCHIVE, READER = "voters/archive/__main__.py", "voters/storage/reader.py"
SERVER, OPENING = "voters/server/voter.py", "voters/server/startup.py"
LEADERSHIP = "voters/server/leadership.py"
REPLICA, LEASES = "voters/server/replica.py", "voters/server/lease_clock.py"
PIPELINE, DRIVER, KEEPER = (
    "voters/driver/pipeline.py",
    "voters/driver/driver.py",
    "voters/client/leases.py",
)
STATES, FORKS = "voters/driver/connection_state.py", "src/trex_paxos/runtime/aio/forks.py"
TRUST, RELAY, STORE = (
    "listeners/source/trust.py",
    "listeners/source/relay.py",
    "listeners/store/database.py",
)
SOURCE, CATCHUP = "listeners/source/receiver.py", "listeners/source/catchup.py"
FOLLOWER, VOTERS = "listeners/replica.py", "listeners/source/voter_set.py"
WRITER = "listeners/store/writer.py"
GATEWAY, TRANSPORT = "voters/net/clients.py", "voters/net/peers.py"
CHANGING, LEVELS = "voters/client/change_voters.py", "voters/server/feature_levels.py"
MEMBERSHIP, SEATS = "voters/server/reconfiguration.py", "voters/net/address_book.py"
LOCKS = "voters/client/locks.py"
CORE_CHAIN = "trex_core/chain.py"
CORE_CLUSTER = "trex_core/cluster.py"
ARCHIVE_ANSWERS = "voters/archive/answers.py"
ARCHIVE_SERVER = "voters/archive/server.py"
STORAGE_DISK = "voters/storage/disk.py"
STORAGE_SEGMENTS = "voters/storage/segments.py"


def one(
    name: str, rule: str, file: str, old: str, new: str, test: str, dies_of: str = ""
) -> Mutant:
    return Mutant(name, rule, file, ((old, new),), f"tests/{test}", dies_of)
