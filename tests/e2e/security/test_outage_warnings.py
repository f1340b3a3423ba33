"""Commands that respond to a theft refuse to do harm, and their advice cures the fault."""

from __future__ import annotations

import re
import shutil

import anyio
import pytest

from tests.e2e.harness import DEADLINE_S, config_of, trex, wait_for_leader
from tests.helpers.command import Ran
from tests.helpers.waiting import until, until_async
from trex_paxos import open_listener
from trex_paxos.cli import key_steps
from trex_paxos.core.access import Grant
from trex_paxos.core.wire.crypto import Signer
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.runtime.identity.credentials import Credentials

PATIENT = ("--deadline", str(DEADLINE_S))


@pytest.fixture
def cluster(tmp_path):
    with LocalCluster(tmp_path, 3) as made:
        made.start_voters()
        wait_for_leader(made)
        until_said(made, "Any one voter may be stopped")
        yield made


def until_said(cluster, words):
    """The output of `trex status`, once it has ``words``."""
    return until(lambda: words in (text := trex(cluster, "status")[1]) and text)


def succeeds(cluster, *words):
    code, text = trex(cluster, *words)
    assert code == 0, text
    return text


def signer_of(cluster, voter):
    cluster_id = config_of(cluster).cluster_id_bytes
    keys = Credentials(cluster.credentials(f"voter-{voter}"), cluster_id).keys
    return Signer(keys.signing, cluster_id, voter)


def are_keys_in_log(cluster):
    eras = [
        each.get("eras")
        for each in Ran("status", "--json", "--config", str(cluster.config_path)).rows
    ]
    return all(each and all(seat["key"] for seat in each["now"]["seats"]) for each in eras)


@pytest.mark.anyio
async def test_listeners_reject_the_old_signing_key_after_the_printed_steps(cluster):
    def issue_and_restart():
        said = succeeds(cluster, "cert", "issue", "--role", "voter", "voter-3", "--new-key")
        cluster.voter(3).terminate()
        cluster.start_voter(3)
        found = until_said(cluster, "Voter 3 uses a signing key that is not in the log")
        steps = re.findall(r"`trex (voters (?:remove|add) [^`]+)`", said)
        assert len(steps) == 2 and all(step in found for step in steps)
        return steps

    def trusts(listener, signer):
        return listener._replica.source.trust.words(3, b"heartbeat", signer.words(b"heartbeat"))

    await anyio.to_thread.run_sync(until, lambda: are_keys_in_log(cluster))
    old, folder = signer_of(cluster, 3), cluster.credentials("l")
    cluster.authority.issue(Grant("l", "listener"), folder)
    async with open_listener(cluster.config_path, folder, name="running") as running:
        steps = await anyio.to_thread.run_sync(issue_and_restart)
        new = signer_of(cluster, 3)
        await until_async(lambda: running.ready and not trusts(running, new), every_s=0.05)
        assert trusts(running, old), "a new key alone changes nothing"
        for step in steps:
            await anyio.to_thread.run_sync(succeeds, cluster, *step.split())
        async with open_listener(cluster.config_path, folder, name="later") as later:
            for each in (running, later):
                await until_async(lambda each=each: each.ready and trusts(each, new), every_s=0.05)
                await until_async(lambda each=each: not trusts(each, old), every_s=0.05)
    assert "signing key" not in until_said(cluster, "Any one voter may be stopped")


def test_revoking_a_voter_that_the_majority_needs_requires_force(cluster):
    assert "majority" not in succeeds(cluster, "cert", "revoke", "voter-1", *PATIENT)
    held = Credentials(cluster.credentials("voter-2"), config_of(cluster).cluster_id_bytes)
    until_said(cluster, "Voter 1 has a certificate that was revoked")
    for who in ("voter-2", held.holder.serial):
        ran = Ran("cert", "revoke", who, "--config", str(cluster.config_path), *PATIENT)
        assert ran.code == 1 and "would stop all writes" in ran.err
    assert held.holder.serial not in succeeds(cluster, "config", "get", "--raw", "trex/revoked")
    succeeds(cluster, "cert", "revoke", "voter-1", *PATIENT)  # the majority does not need it
    _, said = trex(cluster, "cert", "revoke", held.holder.serial, "--force")
    assert "`trex cert renew voter-2`" in said
    found = until_said(cluster, "Voter 2 has a certificate that was revoked")
    assert "Writes fail" in found and "firewall" not in found
    succeeds(cluster, "cert", "renew", "voter-2")
    succeeds(cluster, "config", "put", "a", "1", *PATIENT)


def test_a_rotation_ahead_of_the_voters_is_refused(cluster, tmp_path_factory, monkeypatch):
    monkeypatch.setattr(key_steps, "ASK_S", DEADLINE_S)
    desk = tmp_path_factory.mktemp("desk")  # the voters do not see what is written here
    for name in ("authority", "credentials"):
        shutil.copytree(cluster.directory / name, desk / name)
    monkeypatch.setenv("TREX_CONFIG", str(shutil.copy(cluster.config_path, desk)))
    first = Ran("keys", "rotate", "--ring", "voter")
    assert first.code == 0 and "previous step" not in first.err
    written = {path: path.read_bytes() for path in desk.rglob("keys.toml")}
    ahead = Ran("keys", "rotate")
    assert ahead.code == 1 and "voter 1, voter 2, voter 3 are not" in ahead.err
    assert written == {path: path.read_bytes() for path in written}
    for name in ("voter-1", "voter-2"):
        shutil.copy(desk / "credentials" / name / "keys.toml", cluster.credentials(name))
    until(lambda: "the keys of voter 3 are not" in Ran("keys", "rotate").err)
    succeeds(cluster, "cert", "revoke", "voter-3", *PATIENT)
    assert "voter key: step 2 of 3" in until(
        lambda: (ran := Ran("keys", "rotate")).code == 0 and ran.err
    )
    cluster.stop()
    monkeypatch.setattr(key_steps, "ASK_S", 0.1)
    offline = Ran("keys", "rotate")
    assert offline.code == 0 and "step 3 of 3" in offline.err and "Could not check" in offline.err
