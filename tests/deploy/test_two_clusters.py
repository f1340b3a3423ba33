"""The repair commands and ``trex-recover`` do not take a second cluster for an outage."""

import json

import pytest

from tests.deploy.test_repair_steps import folders, python, refusal, succeed
from tests.machines.folders import ROOT

__all__ = ["folders"]

SEATS = [{"id": 1, "incarnation": "a", "host": "trex1"}]
ROW = {"voter": 1, "incarnation": "a", "fixed": 9, "eras": {"now": {"seats": SEATS}}}
ROW |= {"may_stop": True, "problems": [], "leads": True, "writes": True, "dormancy": None}
TREX = """#!/bin/sh
[ "$1" = status ] || {{ echo "went on to $1" >&2; exit 1; }}
echo '{}'; echo "Two clusters" >&2; exit 3
"""
KUBECTL = """#!/bin/bash
shift 2
case $* in
  "get configmap trex-cluster "*) cat "$PLACE/trex/cluster/cluster.toml" ;;
  "exec deploy/trex-admin -- trex status "*) echo "Status of the admin"; exit {} ;;
  "exec "*" trex status "*) echo "Status of a pod"; exit 3 ;;
  *) echo "$*" >> "$PLACE/changes"; exit 1 ;;
esac
"""


@pytest.fixture
def site(folders):
    folders.program("trex", TREX.format(json.dumps([ROW])))
    folders.server("trex1")
    return folders


def anyway(site):
    return refusal(site, "rotate_keys --yes").partition("put ")[2].split()[0]


@pytest.mark.parametrize("command", ["recover_majority --accept-loss", "send_all"])
def test_a_command_stops_even_if_it_is_overruled(site, command):
    shown = refusal(site, f"{anyway(site)} {command} --yes")
    assert "Two clusters" in shown and "ANYWAY" not in shown and "went on" not in shown
    assert not (site.place / "systemctl").exists()


@pytest.mark.parametrize("command", ["rotate_keys", "replace_voter 1"])
def test_the_response_to_a_theft_can_be_forced_while_the_cluster_works(site, command):
    shown = refusal(site, f"{command} --yes")
    assert "Two clusters" in shown and "went on" not in shown
    overruled = f"{anyway(site)} {command} --yes"
    assert "went on to cert" in refusal(site, overruled)
    site.program("trex", TREX.format(json.dumps([ROW | {"writes": False}])))
    assert "went on" not in refusal(site, overruled)


def test_two_clusters_are_not_healthy(site):
    site.program("seq", "#!/bin/sh\necho 1")
    site.program("sleep", "#!/bin/sh")
    assert "Stopped" in refusal(site, "healthy")


@pytest.mark.parametrize(("output", "works"), [("echo a status", True), ("", False)])
def test_a_server_tells_a_second_cluster_from_an_error_of_its_disk(site, output, works):
    site.program("trex", f"#!/bin/sh\n{output}\nexit 3")
    asking = python("print(server.finds_cluster_working(cluster.voter(1)))")
    assert succeed(site, asking).strip() == str(works)


@pytest.mark.parametrize(("code", "who"), [(3, "the admin"), (4, "a pod")])
def test_kubernetes_holds_no_voter(site, code, who):
    site.program("kubectl", KUBECTL.format(code))
    shown = refusal(site, f"{ROOT}/deploy/kubernetes/trex-recover trex/cluster survivors")
    assert f"Status of {who}\nNothing was changed" in shown
    assert not (site.place / "changes").exists()
