"""The guide to proxies, as it is printed, with real nginx and HAProxy."""

from __future__ import annotations

import ipaddress
import json
import os
import random
import re
import shlex
import shutil
import signal
import subprocess
from collections import Counter
from contextlib import closing

import pytest

from tests.agent.render.test_template import facts
from tests.agent.render.test_template import member as plain_member
from tests.e2e.docs.proxy_site import (
    NUMBERS,
    PAGE,
    PROXIED,
    PROXIES,
    RELOADED,
    RING,
    SETTINGS_COMMANDS,
    SETTINGS_TEMPLATE,
    TRAEFIK_COMMANDS,
    TRAEFIK_TEMPLATE,
    failed,
    open_site,
    with_ports,
)
from tests.helpers.waiting import SOON_S, until
from trex_paxos import connect_blocking
from trex_paxos.admin.ports import PortBlock
from trex_paxos.agent.render.options import BLIND_CHECK
from trex_paxos.agent.render.template import FileTemplate
from trex_paxos.core.metadata.commands import WEIGHT_MAX, Member

pytestmark = pytest.mark.e2e

USABLE = ["127.0.0.1:1", "127.0.0.1:65535", "127.0.0.1:080", "[::1]:80", "[0:0::1]:81"]
UNUSABLE = [
    *(None, "", "127.0.0.1", "::1", "::1:80", "[::1%lo]:80", "127.1:80", "127.0.0.01:80"),
    *("127.0.0.1:0", "127.0.0.1:65536", "127.0.0.1:+1", "127.0.0.1:1-9", "127.0.0.1:80 backup"),
    *("nowhere.invalid:80", "http://127.0.0.1:80", "$HOST:80", "unix:80", "unix:web.sock"),
    *("unix@web.sock", "fd@3", "fd@3:80", "sockpair@3", "abns@web:80", "ipv4@127.0.0.1:80"),
    *("0.0.0.0:80", "[::]:80", "*:80", ":80"),  # for HAProxy: wherever the client has connected
]
PLAIN = ["a", "B7", "/", "_", "a-b", "a.b", "a:b", "fd@3", "a+b", "down", "backup"]
SPECIAL = [
    *"\n\r\t\0 ;{}#$\"'\\,=%\x85\u2028é",
    *("\nserver 127.0.0.1:9;", "\nserver more 127.0.0.1:9", "\ndisabled", "{{ 1 }}", "${HOME}"),
]
SERVER_LINES = {
    "nginx": r"^ +server (\S+):(\d+) weight=(\d+); # (\S+)[ -~]*\n"
    r" +server \1:\2 weight=\3 backup max_fails=0;\n",
    "haproxy": r"^ +server s\d+ (\S+):(\d+) id \d+ weight (\d+) # (\S+)[ -~]*\n",
}


@pytest.fixture(params=PROXIES)
def program(request):
    if not shutil.which(request.param):
        pytest.skip(f"{request.param} is not on the PATH")
    return request.param


def test_a_rolling_restart_fails_no_request_and_a_crashed_server_is_taken_out(program, tmp_path):
    with (
        open_site(tmp_path) as site,
        connect_blocking(site.cluster.config_path, deadline_s=SOON_S) as client,
    ):
        site.start_all(PROXIES[program], client)
        with site.steady_requests() as answers:
            site.restart_each()
        assert failed(answers) == []
        until(lambda: site.reloads == 1 + 2 * len(NUMBERS), explain=lambda: site.render.output)

        with site.steady_requests() as answers:
            since = site.render.line_count
            site.servers[1].kill()
            site.render.wait_for_line(RELOADED, SOON_S, since)
        assert failed(answers), "retries are on, so the restarts have shown nothing"
        assert "web/1" not in (site.folder / PROXIES[program].file).read_text()
        until(lambda: all(site.ask() == 200 for _ in range(20)))


def test_the_settings_file_follows_its_keys(tmp_path):
    def settings():
        return json.loads((site.folder / "settings.json").read_text())

    with open_site(tmp_path) as site:
        (site.folder / "settings.json.j2").write_text(SETTINGS_TEMPLATE)
        _, render = map(site.type, SETTINGS_COMMANDS)
        render.wait_for_line("^reload your program", SOON_S)
        assert settings() == {"greeting": 'Say "hello"', "log_level": "info"}
        with connect_blocking(site.cluster.config_path, deadline_s=SOON_S) as client:
            level = 'debug",\n"more": "\\'
            client.put("shop/log_level", level)
            until(lambda: settings()["log_level"] == level)
            client.delete("shop/greeting")
        render.wait_for_line("there is no key 'shop/greeting'", SOON_S)
        assert settings() == {"greeting": 'Say "hello"', "log_level": level}


def test_the_table_of_what_a_template_can_read():
    state = facts(plain_member(attributes={"tags": "a,b"}), **{"shop/size": "7"})
    sources = re.findall(r"\| `({.*})` \|", PAGE.read_text())
    texts = [FileTemplate(each, "t", var={"site": "paris"}).text(state) for each in sources]
    assert b"".join(texts) == b"10.0.0.1:80 up web/1 web size=7 paris test"


def test_a_leave_changes_no_other_server_of_haproxy():
    template = FileTemplate(PROXIES["haproxy"].template, "t")
    first, *others = (plain_member(f"web/{number}") for number in NUMBERS)
    before = template.text(facts(first, *others)).splitlines()
    assert set(template.text(facts(*others)).splitlines()) < set(before)


@pytest.mark.skipif(not shutil.which("haproxy"), reason="haproxy is not on the PATH")
def test_a_reload_that_haproxy_has_not_made_is_no_success(tmp_path):
    proxy = PROXIES["haproxy"]
    _, start_proxy, follow = proxy.commands
    with open_site(tmp_path) as site:
        template = FileTemplate(with_ports(proxy.template, site.ports), "t", allow_empty=True)
        (site.folder / proxy.file).write_bytes(template.text(facts()))
        master = site.type(start_proxy)
        until(lambda: site.ask() == 503)
        *_, then, _ = shlex.split(follow)
        os.kill(master.pid, signal.SIGSTOP)
        try:
            waiting = site.type(shlex.join(["sh", "-xc", then]) + " &")
            until(lambda: waiting.output.count("+ sleep") > 1, explain=lambda: waiting.output)
        finally:
            os.kill(master.pid, signal.SIGCONT)


@pytest.mark.skipif(not shutil.which("nginx"), reason="nginx is not on the PATH")
def test_the_advice_for_an_included_file_lets_a_correction_in(tmp_path):
    (advice,) = re.findall(r"`--then '(nginx -t[^']+)'`", PAGE.read_text())
    assert advice in BLIND_CHECK
    then, proxy = advice.replace("nginx", "nginx -p . -c nginx.conf"), PROXIES["nginx"]
    with open_site(tmp_path) as site:
        main = with_ports(proxy.template, site.ports).replace(
            "proxy_pass http://web", "include part"
        )
        (site.folder / proxy.file).write_bytes(
            FileTemplate(main, "t").text(facts(plain_member("web/1", "127.0.0.1:1")))
        )
        (site.folder / "part").write_text("return 200;")
        (site.folder / "part.j2").write_text("return {{ config.get('status', 'bad') }};")
        site.type(proxy.commands[1])
        until(lambda: site.ask() == 200)
        render = site.type(f"trex render part.j2 --to part --then '{then}' &")
        render.wait_for_line("render.then.failed", SOON_S)
        assert site.ask() == 200
        site.type("trex config put status 201")
        until(lambda: site.ask() == 201)


def drawn_member(draw, number, odd_field):
    """A member whose text is plain, except in ``odd_field``."""

    def text(field):
        pieces = draw.choices(PLAIN, k=2)
        if field == odd_field:
            pieces.insert(draw.randint(0, 2), draw.choice(SPECIAL))
        return "".join(pieces)

    address = draw.choice(UNUSABLE if odd_field == "address" else USABLE)
    if odd_field == "part of address":
        at = draw.randint(0, len(address))
        address = address[:at] + draw.choice(SPECIAL) + address[at:]
    weight = draw.choice([1, 7, WEIGHT_MAX])
    attributes = {text("name"): text("value")}
    member_id = f"web/{number:03}{text('id')}"
    return Member(member_id, address, text("zone"), weight, "up", attributes, None, 0, 1, 1)


def server_of(host, port, weight, member_id):
    return ipaddress.ip_address(host.strip("[]")), int(port), int(weight), member_id


def assert_accepted(program, text, file):
    """The proxy takes ``text`` without a warning, and nginx reads no further file."""
    file.write_text(text)
    options = ["-p", file.parent, "-q", "-T", "-c"] if program == "nginx" else ["-c", "-dW", "-f"]
    ran = subprocess.run([program, *options, file], capture_output=True, text=True, timeout=SOON_S)
    assert (ran.returncode, ran.stderr) == (0, "")
    if program == "nginx":
        assert ran.stdout == f"# configuration file {file}:\n{text}\n"


def test_the_proxy_accepts_a_ring_without_servers(program, tmp_path):
    with closing(PortBlock()) as block:
        source = with_ports(PROXIES[program].template, block.ports)
        template = FileTemplate(source, program, allow_empty=True)
        assert_accepted(program, template.text(facts()).decode(), tmp_path / PROXIES[program].file)


@pytest.mark.parametrize("prints_all", [False, True], ids=["as-printed", "with-attributes"])
def test_drawn_members_never_change_the_meaning_of_a_file(program, prints_all, tmp_path):
    source, server_line = PROXIES[program].template, re.compile(SERVER_LINES[program], re.MULTILINE)
    unread = ["zone", "name", "value"]
    fields = [None, "id", "address", "part of address", *unread]
    if prints_all:
        more = "{{ member.zone }} {{ member.attributes.items() | map('join', '=') | join }}"
        source, unread = source.replace("{{ member.id }}", "{{ member.id }} " + more), []
    with closing(PortBlock()) as block:  # nginx's check binds the port
        source = with_ports(source, block.ports)
        without_servers = FileTemplate(source, program, allow_empty=True).text(facts()).decode()
        without_servers = re.sub(r".* down;.*\n", "", without_servers)  # nginx's placeholder
        template = FileTemplate(source, program)
        for seed in range(5):
            draw = random.Random(seed)
            odd_fields = draw.choices(fields, k=300)
            members = [drawn_member(draw, *each) for each in enumerate(odd_fields)]
            expected = [
                server_of(*member.address.rsplit(":", 1), member.weight, member.id)
                for member, odd_field in zip(members, odd_fields, strict=True)
                if odd_field in (None, *unread)
            ]
            text = template.text(facts(*members)).decode()
            assert [server_of(*each) for each in server_line.findall(text)] == expected
            assert server_line.sub("", text) == without_servers
            assert len(template.left_out) == len(members) - len(expected)
            assert_accepted(program, text, tmp_path / PROXIES[program].file)


def drain_and_kill(site, number):
    """Restart a server that has requests, with no pause after the drain."""
    site.wait_for_request(number)
    site.type(f"trex members drain web/{number}")
    site.servers[number].kill()
    site.start_server(number)
    site.servers[number].wait_for_line("GET / ", SOON_S)  # its check
    site.type(f"trex members drain web/{number} --undo")
    site.wait_for_request(number)


@pytest.mark.full
@pytest.mark.timeout(900)
@pytest.mark.skipif(not shutil.which("nginx"), reason="nginx is not on the PATH")
def test_twenty_drains_with_a_kill_at_once_fail_no_request(tmp_path):
    with (
        open_site(tmp_path) as site,
        connect_blocking(site.cluster.config_path, deadline_s=SOON_S) as client,
    ):
        site.start_all(PROXIES["nginx"], client)
        with site.steady_requests() as answers:
            for number in 4 * list(NUMBERS):
                drain_and_kill(site, number)
        assert failed(answers) == []


@pytest.mark.full
@pytest.mark.skipif(not shutil.which("traefik"), reason="traefik is not on the PATH")
def test_traefik_follows_the_rendered_file(tmp_path):
    with open_site(tmp_path) as site:
        (site.folder / "web.yml.j2").write_text(TRAEFIK_TEMPLATE)
        site.type(*RING)
        *_, render, traefik = map(site.type, TRAEFIK_COMMANDS)
        for number in (1, 2):
            site.start_server(number)
            site.start_holder(number)
        until(lambda: site.ask() == 200, explain=lambda: render.output + traefik.output)

        def reached():
            """The servers that get some of the next ten requests."""

            def counts():
                return Counter({n: each.output.count(PROXIED) for n, each in site.servers.items()})

            before = counts()
            assert [site.ask() for _ in range(10)] == [200] * 10
            until(lambda: (counts() - before).total() >= 10)
            return set(counts() - before)

        until(lambda: reached() == {1, 2})
        site.type("trex members drain web/1")
        until(lambda: reached() == {2})
        site.type("trex members drain web/1 --undo")
        until(lambda: reached() == {1, 2})
        site.servers[2].kill()
        until(lambda: reached() == {1})  # the retries save each request
