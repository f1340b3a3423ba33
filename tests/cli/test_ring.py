"""``trex ring``: plans, step by step, with a real voter."""

from __future__ import annotations

import re

from tests.cli.clusters import client  # noqa: F401 - a fixture
from tests.helpers.command import Ran, patient
from trex_paxos.cli.commands.ring import rings as ring_commands


def step(*arguments):
    (row,) = Ran("ring", *arguments, "--json").rows
    return row["change"], row["step"], row["fetching"]


def test_a_plan_is_taken_step_by_step(client):  # noqa: F811 - the fixture
    for number in range(4):
        client.join(f"n{number}", tokens=(number * 100,))
    before = Ran("ring", "--json").rows
    assert step("join", "n4", "--token", "50", "--attribute", "role=store") == (
        "join", "prepared", ["n4"],
    )  # fmt: skip
    moves = Ran("ring", "plans", "n4", "--json").rows
    assert moves[1] == {
        "start": 1, "end": 50, "before": ["n1", "n2", "n3"], "after": ["n4", "n1", "n2"],
    }  # fmt: skip
    late = Ran("ring", "finish", "n4")
    assert late.code == 1 and "Start the plan for n4 first: `trex ring start n4`" in late.err
    assert step("start", "n4") == ("join", "started", ["n4"])
    run = ("ring", "run", "n4", "--where", "role=store")
    waiting = patient(*run, until=lambda ran: ran.err.startswith("Waiting"))
    assert waiting.code == 4 and waiting.err.startswith("Waiting for n4 to fetch ranges\n")
    assert "`trex ring run n4` continues the plan" in waiting.err
    assert step("fetched", "n4") == step("plans") == ("join", "started", [])
    assert Ran("ring", "--json").rows == before
    assert step("finish", "n4") == ("join", "finished", [])
    assert len(Ran("ring", "--json").rows) == 5
    assert client.plans.list() == ()


def test_join_and_leave_say_how_to_change_the_ring_without_a_plan(client):  # noqa: F811
    for number in range(4):
        client.join(f"n{number}")
    for verb, members in (("join", 5), ("leave", 4)):
        said = Ran("ring", verb, "n4").err
        assert "only prepared a plan" in said
        run, *instead = re.findall(r"`trex (.*?)`", said)
        assert run == "ring run n4" and instead == ["ring cancel n4", f"members {verb} n4"]
        assert [Ran(*command.split()).code for command in instead] == [0, 0]
        assert len(Ran("ring", "--json").rows) == members and not client.plans.list()


def test_a_plan_is_cancelled(client):  # noqa: F811 - the fixture
    for number in range(4):
        client.join(f"n{number}")
    assert step("move", "n0", "--weight", "2")[:2] == ("move", "prepared")
    assert step("cancel", "n0")[:2] == ("move", "cancelled")
    assert step("leave", "n0")[:2] == ("leave", "prepared")
    gone = Ran("ring", "run", "n9")
    assert gone.code == 1 and "There is no plan for n9" in gone.err
    assert client.plans.cancel("n0").change == "leave"
    assert client.members().rows[0].weight == 1
    assert "There are no plans" in Ran("ring", "plans").err


def test_a_named_ring_is_created_used_and_deleted(client):  # noqa: F811 - the fixture
    assert Ran("ring", "create", "cache", "--prefix", "cache/", "--replicas", "2").code == 0
    for member in ("billing/api-1", "cache/1", "cache/2", "cache/3"):
        client.join(member)
    taken = Ran("ring", "create", "billing", "--prefix", "billing/")
    assert taken.code == 1 and "they must leave first" in taken.err and "then[" not in taken.err
    assert [row["member"] for row in Ran("ring", "--json").rows] == ["billing/api-1"]
    assert len(Ran("ring", "--ring", "cache", "--json").rows) == 3
    assert len(Ran("members", "--ring", "cache", "--json").rows) == 3
    (placed,) = Ran("ring", "owner", "k", "--ring", "cache", "--json").rows
    assert placed["replicas"] == list(client.owner("k", ring="cache").replicas)
    assert [[*row.values()] for row in Ran("ring", "list", "--json").rows] == [
        ["", "", 1, 3, "zone", 8, 1],
        ["cache", "cache/", 3, 2, "zone", 384, 3],
    ]
    for group in ("ring", "members"):
        wrong = Ran(group, "join", "m", "--ring", "cache")
        assert wrong.code == 1 and "begin with 'cache/'" in wrong.err and not client.member("m")
    assert step("leave", "cache/3", "--ring", "cache")[:2] == ("leave", "prepared")
    assert step("plans", "--ring", "cache")[:2] == ("leave", "prepared")
    assert not Ran("ring", "plans", "--ring", "", "--json").rows
    assert step("cancel", "cache/3", "--ring", "cache")[:2] == ("leave", "cancelled")
    assert "has members" in Ran("ring", "delete", "cache").err
    for number in (1, 2, 3):
        client.leave(f"cache/{number}")
    assert Ran("ring", "delete", "cache").code == 0
    assert "There is no ring named 'cache'" in Ran("ring", "--ring", "cache").err
    assert [each.name for each in client.rings.list()] == [""]


def test_an_uneven_ring_names_the_command_that_evens_it_out(client):  # noqa: F811 - the fixture
    for number in range(1, 6):
        client.join(f"cache-{number}")
    *_, said, command, warning = Ran("ring").out.splitlines()
    assert "2.3 to 1" in said and "change owners immediately" in warning
    assert Ran(*command.split()[1:]).code == 0
    assert "1.3 to 1 for equal weight. ring/tokens_per_weight is 64" in Ran("ring").out


def test_a_file_of_keys_makes_and_prunes_rings_by_the_same_rules(client, tmp_path):  # noqa: F811
    file = tmp_path / "rings.json"
    file.write_text('{"ring/a/prefix": "a/", "ring/a/spread": "none"}')
    assert Ran("config", "apply", str(file)).code == 0
    client.join("a/1")
    file.write_text('{"ring/spread": "zone"}')
    prune = ("config", "apply", str(file), "--prune", "--prefix", "ring/")
    assert "has members" in Ran(*prune).err
    client.leave("a/1")
    assert Ran(*prune).code == 0 and len(client.rings.list()) == 1


def test_an_empty_ring_names_those_with_members(client):  # noqa: F811 - the fixture
    for name in ("cache", "empty"):
        client.rings.create(name, prefix=f"{name}/")
    client.join("cache/a")
    hint = "has no members. Use --ring to choose a ring that has members: cache\n"
    assert Ran("ring").err == f"The default ring {hint}"
    assert Ran("ring", "owner", "k").err == f"trex: The default ring {hint}"
    assert Ran("ring", "--ring", "empty").err == f"The ring empty {hint}"


def test_a_ring_is_created_with_the_settings_for_nodes(client):  # noqa: F811 - the fixture
    create = ("ring", "create", "s", "--prefix", "s/", "--spread", "balanced")
    wrong = Ran(*create, "--min-current", "0")
    assert wrong.code == 1 and "ring/s/min_current" in wrong.err and len(client.rings.list()) == 1
    wrong = Ran(*create, "--report-after-ms", "99")
    assert wrong.code == 1 and "100 to 600000" in wrong.err and len(client.rings.list()) == 1
    settings = ("--min-current", "1", "--remove-after", "600", "--report-after-ms", "500")
    assert Ran(*create, *settings).code == 0
    assert {each.key: each.value for each in client.list("ring/s/")} == {
        "ring/s/prefix": "s/",
        "ring/s/spread": "balanced",
        "ring/s/min_current": "1",
        "ring/s/remove_after_s": "600",
        "ring/s/report_after_ms": "500",
    }


def test_a_crowded_zone_is_named_with_the_command_that_spreads_it(client):  # noqa: F811
    client.put("ring/spread", "none")
    for number in range(6):
        client.join(f"n{number}", zone="abc"[number % 3])
    out = Ran("ring").out
    assert "one zone has more owners than it must" in out
    assert Ran(*re.search("`trex (config put .*?)`", out)[1].split()).code == 0
    assert "than it must" not in Ran("ring").out


def test_web_servers_are_described_without_the_words_of_stores(client):  # noqa: F811
    said = [Ran("members", "join", f"n{at}", "--zone", "ab"[at % 2]) for at in range(4)]
    assert Ran("ring", "may-stop", "n1").code == 0
    together = Ran("ring", "may-stop", "n1", "n2", "n3")
    assert together.code == 1 and "Stop fewer members at once" in together.err
    client.update("n0", state="down")
    early = Ran("ring", "may-stop", "n1")
    assert early.code == 1 and "owners that are up: each needs 2. Wait for n0" in early.err
    said += [together, early, Ran("ring"), Ran("ring", "health"), Ran("ring", "owner", "k")]
    for ran in said:
        assert not re.search("cop[yi]|current|writ|readable|store|node|data", ran.out + ran.err)
    now = Ran("ring", "health", "--json").rows[0]
    assert list(now) == ["failed_zone", "degraded", "unwritable", "unreadable", "crowded"]


def test_json_has_no_keys_of_nodes_in_a_ring_without_them(client):  # noqa: F811 - the fixture
    for number in range(4):
        client.join(f"n{number}")
    client.plans.leave("n0")
    assert list(Ran("ring", "--json").rows[0]) == ["member", "ranges", "share"]
    (plan,) = Ran("ring", "plans", "--json").rows
    assert list(plan) == ["member", "change", "step", "ranges", "fetching", "slot"]
    assert not {"node", "status"} & Ran("members", "--json").rows[0].keys()


def test_the_advice_helps_when_the_tokens_run_out(client):  # noqa: F811 - the fixture
    assert Ran("ring", "create", "web", "--prefix", "web/", "--tokens-per-weight", "500").code == 0
    for number in range(20):
        client.join(f"web/{number}", weight=100)
    refused = Ran("members", "join", "other")
    (advice,) = re.findall(r"`trex (config put .*?)`", " ".join(refused.err.split()))
    assert refused.code == 1 and advice in " ".join(Ran("status").out.split())
    assert Ran(*advice.replace("NAME", "web").split()).code == 0
    assert Ran("members", "join", "other").code == 0


def test_the_advice_on_even_shares_leaves_tokens_for_new_members(client, monkeypatch):  # noqa: F811
    monkeypatch.setattr(ring_commands, "ADVISED_TOKENS_MAX", 100)
    client.rings.create("web", prefix="web/", tokens_per_weight=1)
    for number in range(25):
        client.join(f"web/{number}")
    (advice,) = re.findall(r"trex (config put .*)", Ran("ring", "--ring", "web").out)
    assert advice.endswith(" 4 --force") and Ran(*advice.split()).code == 0
    said = Ran("ring", "--ring", "web").out
    assert "fewer tokens for new members" in said and "config put" not in said


def test_several_members_are_changed_by_one_command(client):  # noqa: F811 - the fixture
    with client.registered("a", grace_s=600, linger_s=0, ttl_ms=600_000):
        client.join("b")
        client.join("c")
        assert "Nothing was changed" in Ran("members", "drain", "a", "typo").err
        assert "3 of 3" in Ran("ring", "list").out
        assert Ran("members", "drain", "a", "b", "--linger=0").code == 0
        assert "1 of 3" in Ran("ring", "list").out and "gone" not in Ran("members").out
    assert "drained, process gone" in Ran("members").out
    assert [row["process_gone"] for row in Ran("members", "--json").rows] == [True, False, False]
    assert Ran("members", "update", "b", "c", "--address", "h:1").code == 2
    assert Ran("members", "update", "b", "c", "--weight", "2").code == 0
    assert Ran("members", "leave", "a", "b", "a").code == 0
    assert [(each.id, each.weight) for each in client.members()] == [("c", 2)]
