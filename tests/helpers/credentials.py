"""Credentials for tests: one authority for each cluster, created at its first use."""

from __future__ import annotations

import atexit
import shutil
import tempfile
from pathlib import Path

from trex_paxos.admin.authority import Authority, make_authority
from trex_paxos.core.access import Grant
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.credentials import FOLDER
from trex_paxos.core.wire.crypto import Sealer, StreamOpener
from trex_paxos.core.wire.frames import Channel, Identity
from trex_paxos.core.wire.keys import KeyRing
from trex_paxos.runtime.identity.credentials import Credentials

_made: dict[tuple[str, tuple[int, ...]], tuple[Path, Authority]] = {}


def _authority(cluster: ClusterConfig) -> tuple[Path, Authority]:
    key = (cluster.cluster_id, cluster.voter_ids)
    if key not in _made:
        base = Path(tempfile.mkdtemp(prefix="trex-test-"))
        atexit.register(shutil.rmtree, base, ignore_errors=True)
        _made[key] = (base, make_authority(base, cluster))
    return _made[key]


def folder(cluster: ClusterConfig, name: str = "admin") -> Path:
    """The credentials of "admin", "listener" or "voter-N" of ``cluster``."""
    return _authority(cluster)[0] / FOLDER / name


def papers(cluster: ClusterConfig, name: str = "admin") -> Credentials:
    """The same credentials, loaded as a process loads them."""
    return Credentials(folder(cluster, name), cluster.cluster_id_bytes)


def held(cluster: ClusterConfig, name: str = "listener") -> Credentials:
    """The credentials of a listener."""
    return papers(cluster, name)


_sealers: dict[tuple[str, Identity], Sealer] = {}


def stream_ring(cluster: ClusterConfig) -> KeyRing:
    """The stream key of ``cluster``."""
    ring = _authority(cluster)[1].keys.stream
    assert ring is not None
    return ring


def on_stream(cluster: ClusterConfig, identity: Identity, body: bytes) -> list[bytes]:
    """``body`` as ``identity`` sends it on the stream of ``cluster``."""
    key = (cluster.cluster_id, identity)
    if key not in _sealers:
        _sealers[key] = Sealer(Channel.STREAM, identity, stream_ring(cluster).first, b"salt")
    return _sealers[key].datagrams(body)


def stream_opener(cluster: ClusterConfig) -> StreamOpener:
    """Decrypts the datagrams of the stream of ``cluster``."""
    return StreamOpener(cluster.cluster_id_bytes, stream_ring(cluster))


def issue(cluster: ClusterConfig, grant: Grant, days: int = 1) -> Path:
    """Issue credentials for a further holder."""
    base, authority = _authority(cluster)
    place = base / FOLDER / grant.name
    authority.issue(grant, place, days)
    return place
