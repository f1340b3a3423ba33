"""The operator's tools with certificates of another authority, old keys, and after a restore."""

from __future__ import annotations

import json
import shlex
import shutil

import anyio
import pytest

from tests.dashboard.pictures import screen_text
from tests.e2e.harness import DEADLINE_S, PATIENT, config_of, start, stop, stored_rows
from tests.helpers import command
from tests.helpers.company import certificate
from trex_paxos.dashboard.app import DashApp
from trex_paxos.dashboard.feed import open_feed
from trex_paxos.dashboard.local import LocalCluster

pytestmark = [pytest.mark.e2e, pytest.mark.anyio, pytest.mark.full]

WEB = ("--match", "*.web.example.com", "--role", "writer", "--follow", "--prefix", "web/{name}/")


def trex(cluster, *words, code=0):
    ran = command.trex(*words, env=cluster.environment | {"TREX_DEADLINE": str(DEADLINE_S)})
    assert ran.returncode == code, ran.stdout + ran.stderr
    return ran


def doctor(cluster, *words):
    """The doctor's findings, each in one line."""
    ran = command.trex("doctor", "--json", *words, env=cluster.environment)
    return "\n".join(" ".join(each.values()) for each in json.loads(ran.stdout))


def machine(cluster, place, name):
    """The folder of a machine with a certificate of the authority ``company`` in ``place``."""
    certificate(place, name, "company", f"subjectAltName=DNS:{name}")
    folder = place / f"folder-{name}"
    folder.mkdir()
    shutil.copy(place / f"{name}.crt", folder / "node.pem")
    shutil.copy(place / f"{name}.key", folder / "node.key")
    shutil.copy(cluster.credentials() / "ca.pem", folder)
    return "--credentials", folder


async def until_gaps(cluster, expected):
    with anyio.move_on_after(DEADLINE_S):
        while True:
            rows = json.loads(trex(cluster, "keys", "show", "--json").stdout)
            gaps = {(gap["process"], gap["step"]) for row in rows for gap in row["gaps"] or ()}
            if gaps == expected and not any(row["doubts"] for row in rows):
                return
            await anyio.lowlevel.checkpoint()
    pytest.fail(f"{rows}, not {expected}")


async def dash_shows(cluster, folder, place, *steps):
    """Run trex-dash. Each step is the keys to press, and a text to wait for."""
    app = DashApp(lambda: open_feed(config_of(cluster), folder, name="dash", directory=place))
    async with app.run_test(size=(150, 30)) as pilot:
        for keys, text in steps:
            await pilot.press(*keys)
            with anyio.move_on_after(DEADLINE_S):
                while text not in " ".join(screen_text(app).split()):
                    await pilot.pause(0.1)
            assert text in " ".join(screen_text(app).split()), screen_text(app)
        await app.action_quit()


async def test_the_tools_work_with_another_authority_and_name_its_refusal(tmp_path):
    with LocalCluster(tmp_path / "c", voters=1) as cluster:
        await start(cluster, "voter-1", None)
        ca = certificate(tmp_path, "company")
        web = machine(cluster, tmp_path, "one.web.example.com")
        reader = machine(cluster, tmp_path, "reader.example.com")
        assert "no rule trusts the authority" in doctor(cluster, *web)
        assert "no rule trusts the authority" in trex(cluster, "status", *web, code=1).stderr
        trex(cluster, "cert", "trust", "fleet", "--ca", ca, *WEB)
        trex(cluster, "config", "list", *web)  # retries until the voter has loaded the authority
        assert "no rule matches the certificate" in doctor(cluster, *reader)
        trex(cluster, "cert", "trust", "r", "--ca", ca, "--match", "*.example.com", "--role=reader")
        found = doctor(cluster, *reader)
        assert "may not receive the stream" in found and "firewall" not in found
        assert "heartbeats of voter 1 received" in doctor(cluster, *web)
        trex(cluster, "status", *reader)
        assert not trex(cluster, "cert", "show", *web).stderr

        await start(cluster, "l", None)
        put = trex(cluster, "config", "put", "web/one/a", "1", "--json", *web)
        slot = json.loads(put.stdout)[0]["slot"]
        sql = "SELECT writer FROM history WHERE key = 'web/one/a'"
        assert await stored_rows(cluster, sql, slot) == [("fleet/one.web.example.com",)]
        watch = cluster.start("w", "trex_paxos.dashboard.cli", "watch", *web, *PATIENT)
        watch.wait_for_line("following", DEADLINE_S)
        trex(cluster, "config", "put", "web/one/a", "2", *web)
        watch.wait_for_line("by 'fleet/one.web.example.com'", DEADLINE_S)
        (tmp_path / "template").write_text("{{ config['web/one/a'] }}")
        trex(cluster, "render", tmp_path / "template", "--to", tmp_path / "out", "--once", *web)
        assert (tmp_path / "out").read_text() == "2"
        history = (("6", "slash", *"one/a", "enter"), "fleet/one.web")
        await dash_shows(cluster, web[1], tmp_path / "dash", ((), "healthy"), history)

        trex(cluster, "cert", "shut-out", "fleet/one.web.example.com")
        assert "has shut out the name" in doctor(cluster, *web)
        refused = trex(cluster, "watch", *web, "--deadline", "8", code=4)
        assert "has shut out the name" in refused.stderr.splitlines()[-1]
        await dash_shows(cluster, web[1], tmp_path / "refused", ((), "voters give none"))


async def test_a_shut_out_holder_says_why_and_the_doctor_names_its_member(tmp_path):
    name, member = "one.web.example.com", "web/one/app"
    with LocalCluster(tmp_path / "c", voters=1) as cluster:
        await start(cluster, "voter-1", None)
        trex(cluster, "cert", "trust", "fleet", "--ca", certificate(tmp_path, "company"), *WEB)
        join = ("members", "join", member, "--keep", "--grace", "1h", "--json")
        web = machine(cluster, tmp_path, name)
        holder = cluster.start("holder", "trex_paxos.dashboard.cli", *join, *web)
        holder.wait_for_line('"lease"', DEADLINE_S)

        trex(cluster, "cert", "shut-out", name)
        holder.wait_for_line("has shut out the name", DEADLINE_S)
        advice = f"trex cert shut-out {name}"
        assert advice in doctor(cluster)
        assert f"`trex members leave {member}`" in trex(cluster, *advice.split()[1:]).stderr
        trex(cluster, "members", "leave", member)
        assert advice not in doctor(cluster)


async def test_after_a_restore_the_rules_are_off_until_the_advised_command(tmp_path):
    ca, backup = certificate(tmp_path, "company"), tmp_path / "backup"
    with LocalCluster(tmp_path / "old", voters=1) as cluster:
        await start(cluster, "voter-1", None)
        trex(cluster, "cert", "trust", "fleet", "--ca", ca, *WEB)
        trex(cluster, "snapshot", "save", backup)
        await stop(cluster, "voter-1")
        new = tmp_path / "new"
        made = trex(cluster, "init", new, "--seed", backup, "--like", cluster.directory, "--format")
        advice = "trex cert trust fleet --confirm"
        assert f"`{advice}`" in made.stderr
        there = ("--config", new / "cluster.toml")
        voter = cluster.start("new", "trex_paxos.voters", "run", "--id", "1", *there)
        voter.wait_for_line(r"voter\.ready", DEADLINE_S)
        web = machine(cluster, tmp_path, "one.web.example.com")
        shutil.copy(new / "credentials" / "admin" / "ca.pem", web[1])
        for rights in ((), WEB):
            trusted = trex(cluster, "cert", "trust", "fleet", "--ca", ca, *rights, *there)
            assert advice in trusted.stderr
        assert advice in doctor(cluster, *there)
        put = ("config", "put", "web/one/a", "1", *web, *there)
        assert advice in trex(cluster, *put, code=1).stderr
        trex(cluster, *shlex.split(advice)[1:], *there)
        trex(cluster, *put)
        assert advice not in doctor(cluster, *there)


@pytest.mark.parametrize("mode", ["multicast", "unicast"])
async def test_a_rotation_shows_who_lacks_a_step_and_old_folders_work_on(tmp_path, mode):
    with LocalCluster(tmp_path / "c", voters=1) as cluster:
        file = cluster.config_path
        file.write_text(file.read_text().replace("[stream]", f'[stream]\nmode = "{mode}"'))
        shown = trex(cluster, "keys", "show")
        assert "were not checked: no voter answers" in shown.stderr
        assert "encrypts and decrypts" in shown.stdout
        as_json = json.loads(trex(cluster, "keys", "show", "--json").stdout)
        assert as_json[0]["use"] == "seals and opens", "as released"
        image, voter = tmp_path / "image", tmp_path / "voter"
        for name, copy in (("listener", image), ("voter-1", voter)):
            shutil.copytree(cluster.credentials(name), copy)
        cluster.start("voter-1", "trex_paxos.voters", "run", "--id", "1", "--credentials", voter)
        own = ("--name", "new", "--dir", tmp_path / "new.data", "--credentials", image)
        child = cluster.start("new", "trex_paxos.listeners", "run", "--no-store", *own)
        child.wait_for_line(r"listener\.ready", DEADLINE_S)

        def copy_keys(name, folder):
            draft = shutil.copy(cluster.credentials(name) / "keys.toml", folder / "draft")
            draft.replace(folder / "keys.toml")

        await until_gaps(cluster, set())
        for _ in range(3):
            trex(cluster, "keys", "rotate")
            await until_gaps(cluster, {("voter 1", "lacks"), ("listener new", "lacks")})
            copy_keys("voter-1", voter)
            await until_gaps(cluster, set())

        found = doctor(cluster, "--credentials", image)
        assert "keys.toml is outdated" in found and "heartbeats of voter 1 received" in found
        (image / "keys.toml").unlink()
        found = doctor(cluster, "--credentials", image)
        assert "keys.toml" not in found and "heartbeats of voter 1 received" in found
