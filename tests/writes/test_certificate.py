"""The certificate of write credentials has the log events that it had before 0.5.0."""

from types import SimpleNamespace

import anyio
import pytest

from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners.writes import writer
from trex_paxos.runtime.cluster_file import read_cluster
from trex_paxos.runtime.credentials import Credentials
from trex_paxos.runtime.logs import event_of


class Expired(Credentials):
    def why_invalid(self):
        return "the certificate has expired"


@pytest.mark.parametrize(
    ("topic", "part"), [("etcd", "etcd"), ("http.write", "write"), ("http.query", "query")]
)
async def test_an_expired_certificate_is_logged_by_its_old_name(
    topic, part, tmp_path, monkeypatch, caplog
):
    async def no_driver(_writer, *, task_status):
        task_status.started()

    monkeypatch.setattr(writer, "Credentials", Expired)
    monkeypatch.setattr(writer, "replica_of", lambda _listener: None)
    monkeypatch.setattr(writer.FolderWriter, "_drive", no_driver)
    with LocalCluster(tmp_path, 1) as cluster:
        config, _ = read_cluster(cluster.config_path)
        user = SimpleNamespace(driver=None)
        folder = writer.FolderWriter(user, None, config, cluster.credentials(), topic, "")
        async with anyio.create_task_group() as tasks:
            await tasks.start(folder.run)
            tasks.cancel_scope.cancel()
    assert f"{part}.certificate.invalid" in map(event_of, caplog.records)
