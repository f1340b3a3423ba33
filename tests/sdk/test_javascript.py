"""The slips that only JavaScript allows."""

from __future__ import annotations

import json
import os
import re
import subprocess

from tests.listeners.writes.languages import PACKAGE, javascript, needs_node
from tests.sdk.drivers import EVENT_S
from tests.sdk.scripted import OK, RESET, SILENCE, Reply, refusal, scripted
from trex_paxos.core.metadata.members.routing import Pick
from trex_paxos.listeners.http import responses

pytestmark = needs_node
SLIPS = (
    *(
        f'register("a", {{}}, work, {{ failures: {bad} }})'
        for bad in ("NaN", 0, 1.5, "null", '"3"')
    ),
    'register("a", {}, work, { timeout: 100 })',
    'register("a", {}, { ttlMs: 5000 })',
    'register("a", "a:80")',
    "register(undefined, {})",
    'lock("a", work, { ttlMs: NaN })',
    'lock("a", work, { signal: new AbortController() })',
    'lock("a", work, AbortSignal.timeout(1))',
    "lock(undefined, work)",
    'elect("a", work)',
    'put("a", { b: 1 })',
    'put("a", "b", { ifSlot: null })',
    'put("a", "b", { ifSlot: undefined })',
    'delete("a", { ifSlot: undefined })',
    'put("a", "b", { ifHeld: undefined })',
    'put("a", "b", { ifHeld: 7 })',
    'put("a", "b", { slot: 1 })',
    'get("a", { stale: "false" })',
    "pick(undefined)",
)
CHECKS = {
    "true": "passing",
    "undefined": "passing",
    "new Response()": "passing",
    "new Response(null, { status: 500 })": "failing",
    **dict.fromkeys(("false", "0", "1", "null", "NaN", '"ok"', "({})", "new Error()"), "failing"),
    'Promise.reject("x".repeat(199) + "😀")': "failing",
}


def run(program, address, **variables):
    """The program must also exit by itself, so the package may leave no timer behind."""
    command = [*javascript(program), address]
    environment = os.environ | variables
    ran = subprocess.run(command, capture_output=True, text=True, timeout=EVENT_S, env=environment)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout.split()


def test_a_bad_argument_throws():
    calls = (f"await trex.{slip}.catch((error) => console.log(error.code));" for slip in SLIPS)
    forbidden = [refusal(403, "forbidden")]
    with scripted({"POST leases": forbidden, "POST txn": forbidden}) as listener:
        codes = run(f"const work = () => {{}}; {''.join(calls)}", listener.address)
    assert dict(zip(SLIPS, codes, strict=True)) == dict.fromkeys(SLIPS, "invalid")


def test_only_true_undefined_and_an_ok_response_pass_a_check():
    options = "{ failures: undefined, ttlMs: undefined }"
    calls = (
        f'await trex.register("a", {{}}, () => {check}, {options}).catch(() => {{}});'
        for check in CHECKS
    )
    with scripted({"PUT health": [refusal(404, "not_found")]}) as listener:
        run("".join(calls), listener.address)
    reports = [each.body for each in listener.seen("PUT health")]
    assert dict(zip(CHECKS, (each["status"] for each in reports), strict=True)) == CHECKS
    json.dumps(reports, ensure_ascii=False).encode()  # fails for half a surrogate pair


def test_a_binary_value_throws_and_a_long_wait_leaves_no_timer():
    program = """
        await trex.get("a").catch((error) => console.log(error.code));
        console.log(await trex.lock("a", () => "result", { waitMs: 3_600_000, ttlMs: 3_600_000 }));
    """
    routes = {
        "GET config": [Reply(200, {"value": None, "value_base64": "/w==", "slot": 1})],
        "PUT locks": [Reply(200, {"token": 7, "valid_ms": 3_600_000})],
    }
    with scripted(routes) as listener:
        assert run(program, listener.address) == ["not_text", "result"]


def test_a_limit_on_nodes_own_sockets_does_not_repeat_a_write():
    """With that limit, the write would get the connection of the read."""
    program = """
        (await import("node:http")).globalAgent.maxSockets = 1;
        trex.ask("GET", "/v1/config");
        await trex.ask("POST", "/v1/txn").catch((error) => console.log(error.code));
    """
    with scripted({"POST txn": [RESET, OK]}) as listener:
        assert run(program, listener.address) == ["outcome_unknown"]
    assert len(listener.seen("POST txn")) == 1


def test_a_proxy_in_the_environment_is_ignored():
    program = 'console.log((await trex.ask("GET", "/v1/config")).lease);'
    with scripted({"GET config": [Reply(200, {"lease": 2})]}) as listener, scripted({}) as proxy:
        variables = {"http_proxy": proxy.address, "no_proxy": "", "NO_PROXY": ""}
        assert run(program, listener.address, NODE_USE_ENV_PROXY="1", **variables) == ["2"]


def test_a_router_can_start_stale_and_exits_at_its_signal():
    program = """
        const stop = new AbortController();
        for await (const ring of trex.follow("web", { stale: true, signal: stop.signal })) {
          console.log(ring.slot);
          setTimeout(() => stop.abort(), 50);
        }
    """
    empty = Reply(200, {"as_of": 4, "tokens_per_weight": 8, "members": []})
    with scripted({"GET ring": [empty, SILENCE]}) as listener:
        assert run(program, listener.address) == ["4"]
    assert "read=stale" in listener.seen("GET ring")[0].path


def test_the_programs_logger_gets_each_outage_once():
    program = """
        const logger = { warn: () => console.log("outage") };
        const logged = new Listener(process.argv[1], undefined, { logger });
        const now = performance.now.bind(performance);
        for (const [at, laterMs] of [0, 0, 60_000].entries()) {
          performance.now = () => now() + laterMs;
          await logged.ask("POST", "/v1/txn").catch(() => console.log(at));
          await logged.ask("GET", "/v1/rings");
        }
    """
    with scripted({"POST txn": [RESET]}) as listener:
        assert run(program, listener.address) == ["outage", "0", "1", "outage", "2"]


def test_the_types_have_every_field_that_a_listener_sends():
    types = (PACKAGE / "trex.d.mts").read_text()
    sent = {"Member": responses.RingMember, "ConfigRow": responses.Entry, "Picked": Pick}
    same = "MemberRow", "NodeFacts", "LeaseRow", "ClaimRow"
    for name, kind in (sent | {each: getattr(responses, each) for each in same}).items():
        body = types.partition(f"interface {name} {{")[2].partition("\n}")[0]
        fields = re.findall(r"^  (\w+)\??:", body, re.MULTILINE)
        assert sorted(fields) == sorted(kind.__struct_fields__), name
