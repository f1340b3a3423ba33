"""How ``trex config`` and ``trex txn`` show keys that are attached to a lease."""

# ruff: noqa: F811 - fixtures are imported
from tests.cli.clusters import client  # noqa: F401
from tests.helpers.command import Ran


def test_a_list_may_mix_keys_with_and_without_a_lease(client):
    lease = client.grant(600_000).slot
    client.put("mixed/a", "1", lease=lease)
    client.put("mixed/b", "2")
    table = Ran("config", "list", "mixed/")
    assert table.code == 0 and table.out.splitlines()[0].split() == ["key", "value", "slot"]
    rows = Ran("config", "list", "mixed/", "--json").rows
    assert [row.get("lease") for row in rows] == [lease, None]


def test_a_transaction_reports_the_lease_of_a_key_that_it_reads(client, tmp_path):
    lease = client.grant(600_000).slot
    client.put("leased", "1", lease=lease)
    (tmp_path / "txn.json").write_text('{"then": [{"get": {"key": "leased"}}]}')
    assert Ran("txn", str(tmp_path / "txn.json"), "--json").rows[1]["result"]["lease"] == lease
