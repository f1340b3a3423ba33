"""The recoveries of ``docs/kubernetes.md``, as the page prints them, on the pods of ``pods.py``."""

from __future__ import annotations

import json
import re
import shlex
import shutil

import kubernetes_validate
import pytest

from tests.e2e.operations.kubectl import Kubectl
from tests.e2e.operations.pods import (
    DEADLINE_S,
    KUBECTL,
    LISTENER,
    PODS,
    READER,
    READER_FILE,
    ROOT,
    documents,
)
from tests.e2e.operations.test_kubernetes import cluster, recipe  # noqa: F401 - a fixture

SURVIVORS, RESTORE = recipe("k8s survivors"), recipe("k8s backup")
FETCH, RESTART_LISTENERS = recipe("k8s fetch"), recipe("part=listener")
CANCEL = recipe("k8s cancel")
PATIENT = f"export TREX_DEADLINE={DEADLINE_S}; "
HOURLY = "trex-20270101T000000Z.backup"


def test_the_reader_of_backups_fits_the_schemas():
    (reader,) = documents(READER_FILE)
    kubernetes_validate.validate(reader, "1.31", strict=True)


@pytest.fixture
def kubectl(cluster):  # noqa: F811
    cluster.install()
    (cluster.place / "deploy").symlink_to(ROOT / "deploy")
    made = Kubectl(cluster)
    yield made
    made.stop_voters()


def succeed(kubectl, block):
    code, output = kubectl.run(block)
    assert code == 0, output
    return output


def refusal(kubectl, block):
    code, output = kubectl.run(block)
    assert code == 1, output
    return output


def confirmed(kubectl, block):
    """The command that ``block`` prints when it asks for a confirmation."""
    return re.search("To continue, run: (CONFIRM=.*)", refusal(kubectl, block))[1]


def admin(kubectl, script):
    """Run ``script`` in the admin pod, whose files change only if a recovery refreshes them."""
    return kubectl.cluster.execute(PATIENT + script)


def token(kubectl):
    return int(admin(kubectl, "trex lock job -- printenv TREX_FENCING_TOKEN"))


def keys(kubectl):
    rows = json.loads(admin(kubectl, "trex config list --json"))
    return {each["key"]: each["value"] for each in rows}


def lose(kubectl, *pods):
    for pod in pods:
        kubectl.cluster.pods[pod].kill()
        shutil.rmtree(kubectl.cluster.place / "claims" / pod)


def files_in(directory):
    found = (each for each in directory.rglob("*") if each.is_file())
    return {each.relative_to(directory): each.read_bytes() for each in found}


@pytest.mark.e2e
@pytest.mark.full
@pytest.mark.timeout(900)
def test_a_lost_majority_is_recovered_although_every_step_is_interrupted(kubectl):
    pods, claims = kubectl.cluster, kubectl.cluster.place / "claims"
    assert "majority of the voters is ready" in refusal(kubectl, SURVIVORS)
    lose(kubectl, "trex-0")  # so that voter 3 must store the next writes
    admin(kubectl, "trex config put size 1")
    before = token(kubectl)
    lose(kubectl, "trex-1")
    pods.until_ready("trex-2", ready=False)
    command = confirmed(kubectl, SURVIVORS)
    assert pods.pods["trex-2"].running, "nothing stops without a confirmation"
    authority = files_in(pods.place / "k8s" / "authority")

    output = refusal(kubectl, command)
    assert "--accept-loss" in output and "go back to the old cluster" in output
    succeed(kubectl, re.search("instead, run: (.*)", output)[1])
    assert pods.pods["trex-2"].running

    # The recovery is interrupted when only the start of the new voters is left, and is cancelled.
    objects = files_in(pods.place / "objects")
    kubectl.interfere = lambda words: "exit 1" if words[2:4] == ["delete", "configmap"] else None
    assert "go back to the old cluster" in refusal(kubectl, f"{command} --accept-loss")
    kubectl.interfere = lambda _: None
    succeed(kubectl, CANCEL)
    assert pods.pods["trex-2"].running and files_in(pods.place / "objects") == objects
    assert files_in(pods.place / "k8s" / "authority") == authority
    pods.pods["trex-2"].kill()
    journal = files_in(claims / "trex-2" / "voter-3")

    seen = set()

    def interrupt_once(words):
        """The connection breaks just after each distinct request has taken effect."""
        step = (*words, (pods.place / "objects" / "trex-hold").exists())
        if step in seen or {"get", "test", "create", "voter"} & set(words):  # these change nothing
            return None
        seen.add(step)
        return f"({kubectl.reply_to(words)}); kill -KILL 0"

    kubectl.interfere = interrupt_once
    for _ in range(50):
        code, output = kubectl.run(f"{command} --accept-loss")
        if code == 0:
            break
        assert code == -9, output
    assert code == 0 and len(seen) > 10, output
    assert keys(kubectl) == {"colour": "green", "size": "1"}
    assert token(kubectl) > before
    assert [files_in(each) for each in claims.glob("*/old-*-voter-*")] == [journal]
    assert [files_in(each) for each in pods.place.glob("k8s-old-*/cluster/authority")] == [
        authority
    ]

    admin(kubectl, "trex config put size 2")
    assert "already been replaced" in succeed(kubectl, command)
    assert "nothing to cancel" in refusal(kubectl, CANCEL)
    for pod in PODS:  # a new manifest restarts the voters in turn
        shutil.copy(pods.place / "k8s" / "life.seed", claims / pod)
        assert pods.pods[pod].terminate() == 0
        pods.start(pod)
        pods.until_ready(pod)
    assert keys(kubectl)["size"] == "2" and len(list(claims.glob("*/old-*-voter-*"))) == 1


@pytest.mark.e2e
@pytest.mark.full
@pytest.mark.timeout(900)
def test_one_backup_is_restored_repeatedly_and_no_fencing_token_repeats(kubectl):
    pods, claims = kubectl.cluster, kubectl.cluster.place / "claims"
    pods.start(LISTENER)
    for name in ("backup", "elsewhere"):
        pods.follow(f"trex cert issue --config k8s/cluster.toml --role admin {name}")
    secret = "secret generic trex-backup --from-file=k8s/credentials/backup"
    pods.follow(f"{KUBECTL}kubectl -n trex create {secret}")
    admin(kubectl, "trex snapshot save saved")
    pods.create(READER)
    shutil.copy(next(pods.place.glob("pod-*/*/saved")), claims / "trex-backup" / HOURLY)
    admin(kubectl, "trex config put colour red")
    tokens = [token(kubectl)]
    restore = f"{FETCH}\n{RESTORE}"
    first = confirmed(kubectl, restore)

    shutil.move(pods.place / "k8s", pods.place / "mine")
    pods.follow("trex init k8s --voters 3")
    assert "different clusters" in refusal(kubectl, first)
    shutil.rmtree(pods.place / "k8s")
    shutil.move(pods.place / "mine", pods.place / "k8s")

    kubectl.interfere = lambda words: "exit 1" if "salvage" in " ".join(words) else None
    assert "could not be fetched" in refusal(kubectl, first)
    kubectl.interfere = lambda words: "exit 1" if "replace" in words else None
    assert "repeat the same command" in refusal(kubectl, first)
    assert "Another recovery is unfinished" in refusal(kubectl, SURVIVORS)
    kubectl.interfere = lambda _: None
    output = succeed(kubectl, first)
    assert re.findall("There is no Secret (.*).", output) == ["trex-elsewhere"]
    assert "Move the old backups" not in output
    assert keys(kubectl) == {"colour": "green"}
    tokens.append(token(kubectl))
    assert len(list(claims.glob("*/old-*-voter-*"))) == len(PODS)
    assert [each.parent.name[:4] for each in claims.rglob(HOURLY)] == ["old-"]
    pods.follow("cmp objects/trex-backup/node.pem k8s/credentials/backup/node.pem")

    succeed(kubectl, RESTART_LISTENERS)
    pods.until_ready(LISTENER)
    resolve = f"--resolve trex-listener.trex:8270:{pods.addresses[LISTENER]} --noproxy '*'"
    read = f"cp -r k8s/credentials/admin app; {recipe('curl')} {resolve} --fail --retry 30"
    assert json.loads(pods.follow(read))["value"] == "green"

    lose(kubectl, *PODS)
    assert "No voter has usable data" in refusal(kubectl, confirmed(kubectl, SURVIVORS))
    backup = shutil.copy(pods.place / HOURLY, pods.place / "Monday's $backup")
    restore = f"BACKUP={shlex.quote(str(backup))}; {RESTORE}"
    succeed(kubectl, confirmed(kubectl, restore))
    tokens.append(token(kubectl))
    (pods.place / "k8s" / "life.seed").unlink()  # only the voters know of the earlier restores now
    succeed(kubectl, confirmed(kubectl, restore))
    tokens.append(token(kubectl))
    assert tokens == sorted(set(tokens))
    admin(kubectl, "trex config put colour blue")
    assert "already been replaced" in succeed(kubectl, first)
    assert keys(kubectl) == {"colour": "blue"}


@pytest.mark.e2e
@pytest.mark.full
@pytest.mark.timeout(900)
def test_a_corrupt_journal_and_a_newly_formatted_volume_do_not_count_as_survivors(kubectl):
    pods = kubectl.cluster
    lose(kubectl, "trex-0")
    admin(kubectl, "trex config put size 1; trex snapshot save saved")  # a voter saves one too
    pods.allow_format("trex-0")
    pods.start("trex-0")
    kubectl.stop_voters()
    home = next(pods.place.glob("claims/*/*/snapshots/*.snapshot")).parents[1]
    for segment in home.rglob("*.journal"):
        segment.write_bytes(b"\xff" * 4096)

    command = confirmed(kubectl, SURVIVORS)
    file = pods.place / "k8s" / "cluster.toml"
    text = file.read_text()
    file.write_text(text[: text.rindex("[[voters]]")])
    assert "list different voters" in refusal(kubectl, command)
    file.write_text(text)
    (older := pods.place / "bin" / "trex").write_text("#!/bin/sh\nexit 2\n")
    older.chmod(0o755)
    assert "too old for this script" in refusal(kubectl, command)
    older.unlink()
    assert not kubectl.held

    output = refusal(kubectl, command)
    assert f"without the data of voter {home.name[-1]}" in output and "--accept-loss" in output
    code, output = kubectl.run(command, typed="\n")
    assert code == 1 and "Type LOST" in output and "go back to the old cluster" in output, output
    code, output = kubectl.run(command, typed="LOST\n")
    assert code == 0 and "ARE LOST" in output and "Revocations were taken" in output, output
    assert "trex-voter format" not in output and "--after-slot" not in output, output
    assert keys(kubectl) == {"colour": "green", "size": "1"}
