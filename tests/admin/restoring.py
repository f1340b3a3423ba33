"""Salvaging and restoring a cluster, and looking at the result."""

from __future__ import annotations

from msgspec.structs import replace

from tests.helpers.command import Ran
from tests.voters.here import SOON_S
from trex_paxos.core.metadata.calls import joined_state, split_state
from trex_paxos.core.metadata.encoding import state_chunks, state_from
from trex_paxos.core.seed import decode_seed
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.voters.config import voter_paths
from trex_paxos.voters.recovery.salvage import salvage

PATIENT = ("--deadline", str(SOON_S))


def state_in(path):
    return decode_seed("", path.read_bytes()).snapshot.machine


def in_a_new_life(state, seed):
    """The ``state`` of a machine after the restore that wrote the file ``seed``: only the revisions
    of a service begin anew."""
    head, metadata, own = split_state(state)
    if head is None:
        return state
    anew = dict.fromkeys(("slot", "revision", "compacted"), decode_seed("", seed.read_bytes()).slot)
    chunks = state_chunks(replace(state_from(metadata), **anew, deleted=()))
    return b"".join(joined_state(head, chunks, [own]))


def salvaged(cluster, voter=1, machine=None):
    config, out = read_cluster(cluster.config)[0], cluster.base / f"{voter}.seed"
    salvage(config, voter, voter_paths(config, voter, cluster.base), out, machine)
    return str(out)


def refusal(tmp_path, *options):
    ran = Ran("init", str(tmp_path / "refused"), *options)
    assert (ran.code, (tmp_path / "refused").exists()) == (1, False), ran.err
    return ran.err
