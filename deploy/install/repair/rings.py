"""The key rings in the operator's directory, which may be older than those of the voters."""

from __future__ import annotations

from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor

from msgspec.structs import replace

from repair import cluster_file, files, ssh
from repair.cluster_file import Voter
from repair.console import say
from repair.on_server.delivery import read_keys
from repair.on_server.paths import exists
from trex_paxos.admin.authority import Authority, read_authority
from trex_paxos.core.credentials import Keys, parse_keys
from trex_paxos.core.wire.keys import KeyRing
from trex_paxos.runtime.identity.cluster_file import read_cluster


def authority() -> Authority:
    """The operator's certificate authority."""
    return read_authority(files.CLUSTER, read_cluster(cluster_file.PATH)[0])


def take_from(voters: Collection[Voter]) -> None:
    """Copy each ring from the voter that is furthest on, unless the operator's is further still."""
    paths = (files.CREDENTIALS / each.name / "keys.toml" for each in voters)
    ours = [parse_keys(path.read_text(), str(path)) for path in paths if exists(path)]
    with ThreadPoolExecutor() as pool:  # a dead machine takes long to time out
        found = [*filter(None, pool.map(_keys_on, voters)), *ours]
    # `max` takes the first of equals, so at the same step of a rotation, a voter's keys win.
    voter = max((each.voter for each in found if each.voter), key=_phase, default=None)
    stream = max((each.stream for each in found if each.stream), key=_phase, default=None)
    if any((each.voter, each.stream) != (voter, stream) for each in ours):
        say(f"The voters have newer keys than {files.CLUSTER}. Copying them there.")
        own = authority()
        own.save_keys(replace(own.keys, voter=voter, stream=stream))
        own.spread_keys(files.CLUSTER)


def _keys_on(voter: Voter) -> Keys | None:
    if not ssh.is_reachable(voter.host):
        return None
    text = ssh.take_step(voter.host, read_keys, name=voter.name, cluster_id=files.cluster_id())
    return parse_keys(text, f"the keys on {voter.host}") if text else None


def _phase(ring: KeyRing) -> tuple[int, int, int]:
    """Sorts the steps of rotations, whose keys are numbered [1], [1, 2], [2, 1], [2] and so on."""
    return max(ring.epochs), ring.first.epoch, min(ring.epochs)
