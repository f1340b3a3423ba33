"""The recoveries of ``docs/kubernetes.md``, as the page prints them, on the pods of ``pods.py``."""

from __future__ import annotations

import json
import shlex
import shutil
import time

import kubernetes_validate
import pytest

from tests.deploy.test_listeners_as_seeds import of_another_history
from tests.e2e.operations.kubectl import Kubectl
from tests.e2e.operations.pods import (
    DEADLINE_S,
    LISTENER,
    PERMANENT,
    PODS,
    READER,
    READER_FILE,
    ROOT,
    documents,
)
from tests.e2e.operations.test_kubernetes import cluster, recipe  # noqa: F401 - a fixture
from tests.helpers.waiting import until
from trex_paxos.core.seed import slot_of_clock

SURVIVORS, RESTORE = recipe("k8s survivors"), recipe("k8s backup")
FETCH, CANCEL, STOLEN = recipe("k8s fetch"), recipe("k8s cancel"), recipe("k8s switch-over")
UNASKED = f"{SURVIVORS} --accept-loss"
WORKS = "The cluster works, so no data was changed"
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


def succeed(kubectl, block, typed=None):
    code, output = kubectl.run(block, typed)
    assert code == 0, output
    return output


def refusal(kubectl, block, typed=None):
    code, output = kubectl.run(block, typed)
    assert code == 1, output
    return output


def admin(kubectl, script):
    """Run ``script`` in the admin pod."""
    return kubectl.cluster.execute(PATIENT + script)


def token(kubectl):
    admin(kubectl, "trex locks")  # waits for a leader, which `trex lock` does for only 5 s
    return int(admin(kubectl, "trex lock job -- printenv TREX_FENCING_TOKEN"))


def keys(kubectl):
    """The keys that the test has written. TRex's own have a slash."""
    rows = json.loads(admin(kubectl, "trex config list --json"))
    return {each["key"]: each["value"] for each in rows if "/" not in each["key"]}


def lose(kubectl, *pods):
    for pod in pods:
        kubectl.cluster.pods[pod].kill()
        shutil.rmtree(kubectl.cluster.place / "claims" / pod)


def files_in(directory):
    found = (each for each in directory.rglob("*") if each.is_file())
    return {each.relative_to(directory): each.read_bytes() for each in found}


def slot_of(kubectl, key):
    return json.loads(admin(kubectl, f"trex config get {key} --json"))[0]["slot"]


def colour_at_the_listener(kubectl):
    pods = kubectl.cluster
    pods.until_ready(LISTENER)
    resolve = f"--resolve trex-listener.trex:8270:{pods.addresses[LISTENER]} --noproxy '*'"
    read = (
        f"rm -rf app; cp -r k8s/credentials/admin app; {recipe('curl')} {resolve} --fail --retry 30"
    )
    return json.loads(pods.follow(read))["value"]


def save_hourly(kubectl):
    pods = kubectl.cluster
    admin(kubectl, "trex snapshot save saved")
    pods.create(READER)
    return shutil.copy(
        next(pods.place.glob("pod-*/*/saved")), pods.place / "claims/trex-backup" / HOURLY
    )


def kill_after(kubectl, text):
    """Let the connection break just after the first request with ``text`` has taken effect."""

    def interfere(words):
        if text not in " ".join(words):
            return None
        kubectl.interfere = lambda _: None
        return f"({kubectl.reply_to(words)}); kill -KILL 0"

    kubectl.interfere = interfere


@pytest.mark.e2e
@pytest.mark.full
@pytest.mark.timeout(1800)
def test_a_lost_majority_is_recovered_despite_second_thoughts_and_interruptions(kubectl):
    pods = kubectl.cluster
    assert WORKS in refusal(kubectl, SURVIVORS)
    kubectl.stop_voters()
    assert "majority of the voters has its data" in refusal(kubectl, UNASKED)
    lose(kubectl, "trex-0")  # so that voter 3 must store the next writes
    admin(kubectl, "trex config put size 1")
    before = token(kubectl)
    lose(kubectl, "trex-1")

    output = refusal(kubectl, SURVIVORS, typed="no\n")
    assert "Type LOST" in output and pods.pods["trex-2"].running and not kubectl.held
    kubectl.interfere = lambda words: "exit 1" if "salvage" in " ".join(words) else None
    assert "could not be fetched" in refusal(kubectl, UNASKED)
    kill_after(kubectl, "salvage")
    assert kubectl.run(UNASKED)[0] == -9 and kubectl.held
    succeed(kubectl, CANCEL)
    assert pods.pods["trex-2"].running

    for text in ("--accept-loss", "trex-voter format", "delete configmap"):
        kill_after(kubectl, text)
        assert kubectl.run(UNASKED)[0] == -9
    succeed(kubectl, SURVIVORS, typed="LOST\n")
    assert keys(kubectl) == {"colour": "green", "size": "1"} and token(kubectl) > before
    for pod in PODS:
        pods.until_ready(pod)

    slot = slot_of(kubectl, "size")
    assert WORKS in refusal(kubectl, UNASKED)
    admin(kubectl, "trex voters remove 1")
    assert WORKS in succeed(kubectl, UNASKED)
    pods.until_ready("trex-0")
    assert slot_of(kubectl, "size") == slot


@pytest.mark.e2e
@pytest.mark.full
@pytest.mark.timeout(1800)
def test_a_listener_follows_the_restore_of_a_backup_and_no_fencing_token_repeats(kubectl):
    pods = kubectl.cluster
    pods.start(LISTENER)
    backup = shutil.move(save_hourly(kubectl), pods.place / "Monday's $backup")
    admin(kubectl, "trex config put colour blue")
    save_hourly(kubectl)
    admin(kubectl, "trex config put colour red")
    before, old_keys = token(kubectl), files_in(pods.place / "objects/trex-voter-1")
    restore = f"BACKUP={shlex.quote(str(backup))}; {RESTORE}"
    assert WORKS in refusal(kubectl, f"{FETCH}\n{RESTORE}")
    assert colour_at_the_listener(kubectl) == "red"

    lose(kubectl, *PODS)
    shutil.move(pods.place / "k8s", pods.place / "mine")
    pods.follow("trex init k8s --voters 3")
    assert "different clusters" in refusal(kubectl, restore)
    shutil.rmtree(pods.place / "k8s")
    shutil.move(pods.place / "mine", pods.place / "k8s")
    (unfinished := pods.place / "k8s-old-20270101T000000Z-ab" / "new").mkdir(parents=True)
    assert "0.14.0 or earlier is unfinished" in refusal(kubectl, restore)
    unfinished.rmdir()

    output = succeed(kubectl, restore, typed="LOST\n")
    assert "without the permanent listener" in output.partition("Type LOST")[0]
    assert keys(kubectl) == {"colour": "blue"} and token(kubectl) > before
    assert files_in(pods.place / "objects/trex-voter-1") != old_keys
    admin(kubectl, "trex config put colour white")
    until(lambda: colour_at_the_listener(kubectl) == "white", DEADLINE_S)
    assert WORKS in refusal(kubectl, f"{restore} --accept-loss")
    assert keys(kubectl) == {"colour": "white"}


@pytest.mark.e2e
@pytest.mark.full
@pytest.mark.timeout(1800)
def test_the_permanent_listener_has_the_writes_since_the_backup(kubectl):
    pods = kubectl.cluster
    pods.start(PERMANENT)
    pods.until_ready(PERMANENT)
    pods.pods[PERMANENT].kill()
    pods.start(PERMANENT)  # the kubelet mounts its volume again
    hourly = save_hourly(kubectl)
    admin(kubectl, "trex config put colour red")
    (directory,) = pods.place.glob(f"claims/{PERMANENT}/*")
    read = f"trex sql --dir {directory.name} --read linearizable 'FROM config'"
    pods.until_ready(PERMANENT)
    assert "red" in pods.execute(PATIENT + read, PERMANENT)
    lose(kubectl, *PODS)

    def before_the_question():
        shown, question, _ = refusal(kubectl, SURVIVORS, typed="no\n").partition("Type LOST")
        assert question, shown
        return shown

    assert "comes from sent/listener.seed" in before_the_question()
    assert pods.pods[PERMANENT].running
    pods.pods[PERMANENT].kill()
    (directory / "status.json").write_text('{"differs_since":3,"other_history":false}')
    shown = before_the_question()
    assert "reports other results" in shown and f"comes from sent/{HOURLY}" in shown

    (directory / "status.json").write_text('{"differs_since":3,"other_history":true}')
    (directory / "contradiction.json").touch()
    intact = hourly.read_bytes()
    hourly.write_bytes(of_another_history(intact))
    shown = before_the_question()
    assert "Leaving out the permanent listener" in shown and f"comes from sent/{HOURLY}" in shown

    hourly.write_bytes(intact)
    assert "It has the writes up to" in succeed(kubectl, SURVIVORS, typed="LOST\n")
    assert keys(kubectl) == {"colour": "red"}


@pytest.mark.e2e
@pytest.mark.full
@pytest.mark.timeout(1800)
def test_a_snapshot_survives_a_corrupt_journal_and_a_colleague_takes_the_volumes_over(kubectl):
    pods = kubectl.cluster
    lose(kubectl, "trex-0")
    admin(kubectl, "trex config put size 1; trex snapshot --voter 2")
    kubectl.stop_voters()
    lose(kubectl, "trex-2")
    for segment in pods.place.glob("claims/trex-1/voter-2/journal/*.journal"):
        segment.write_bytes(b"\xff" * 4096)

    kubectl.interfere = lambda words: "exit 2" if "recover --help" in " ".join(words) else None
    assert "needs the image" in refusal(kubectl, UNASKED) and not kubectl.held
    assert not list(pods.place.glob("claims/*/old-*"))

    def colleague_holds(words):
        if "--accept-loss" in words:
            (kubectl.objects / "trex-hold/hold").write_text("theirs")
            kubectl.recreate_voters()

    kubectl.interfere = colleague_holds
    assert "Someone else is working" in refusal(kubectl, UNASKED) and kubectl.held
    kubectl.interfere = lambda _: None
    far = slot_of_clock(time.time() + 400 * 86_400)
    succeed(kubectl, f"{SURVIVORS} --after-slot {far} --accept-loss")
    assert keys(kubectl) == {"colour": "green", "size": "1"} and token(kubectl) > far
    assert len(list(pods.place.glob("claims/trex-1/old-*/journal"))) == 1


@pytest.mark.e2e
@pytest.mark.full
@pytest.mark.timeout(1800)
def test_a_stolen_authority_is_replaced(kubectl):
    pods = kubectl.cluster
    pods.start(LISTENER)
    pods.start(PERMANENT)
    pods.until_ready(PERMANENT)
    before, backup = token(kubectl), save_hourly(kubectl)
    _, switch_over, restart = STOLEN.splitlines()
    kill_after(kubectl, "replace -f")
    assert kubectl.run(f"BACKUP={backup}\n{STOLEN}")[0] == -9
    succeed(kubectl, f"{switch_over}\n{restart}")
    assert token(kubectl) > before and colour_at_the_listener(kubectl) == "green"
    pods.until_ready(PERMANENT)
    pods.follow("cmp objects/trex-admin/ca.pem k8s/authority/ca.pem")

    admin(kubectl, "trex config put colour blue")
    succeed(kubectl, switch_over)
    assert "different clusters" in refusal(kubectl, UNASKED.replace("k8s", "stolen"))
    assert keys(kubectl) == {"colour": "blue"}
