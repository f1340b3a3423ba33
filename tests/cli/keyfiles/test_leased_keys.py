"""``trex config`` and keys on a lease, which belong to running programs."""

import json

import pytest

from tests.helpers.command import Ran
from tests.helpers.waiting import SOON_S


@pytest.fixture
def client(trex_cluster):
    return trex_cluster.client(deadline_s=SOON_S)


@pytest.fixture
def lease(client):
    lease = client.grant(600_000).slot
    client.put("app/colour", "green")
    client.put("app/leader", "web-1", lease=lease)
    client.put("app/raw", b"\xff", lease=lease)
    return lease


def config(*words, stdin=b""):
    return Ran("config", *map(str, words), "--deadline", str(SOON_S), stdin=stdin)


def leases(client):
    return {each.key: each.lease for each in client.list("app/")}


@pytest.mark.usefixtures("lease")
def test_an_export_skips_them():
    ran = config("export", "--format", "json")
    assert json.loads(ran.out) == {"app/colour": "green"}
    assert "Skipped 2 keys on a lease" in ran.err


def test_an_apply_neither_overwrites_nor_prunes_them_but_a_deletion_does(client, lease):
    apply = ("apply", "-", "--prune", "--prefix", "app/")
    file = b'{"app/leader": "web-0", "app/size": "3"}'
    ran = config(*apply, stdin=file)
    assert ran.code == 0 and "Skipped 2 keys on a lease" in ran.err
    assert leases(client) == {"app/leader": lease, "app/raw": lease, "app/size": 0}
    assert client.get("app/leader").value == "web-1"
    assert config(*apply, "--dry-run", stdin=file).code == 0
    assert (config("delete", "--prefix", "app/").code, leases(client)) == (0, {})


@pytest.mark.parametrize("verb", ["put", "cas"])
def test_a_write_attaches_the_key_with_the_option_and_detaches_it_without(client, lease, verb):
    for flags, attached in ((("--lease", lease), lease), ((), 0)):
        version = ("--slot", client.get("app/colour").slot) if verb == "cas" else ()
        assert config(verb, "app/colour", "blue", *version, *flags).code == 0
        assert leases(client)["app/colour"] == attached
