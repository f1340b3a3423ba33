"""Agents with a socket for writes, and proxies before listeners, on a real cluster."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

from tests.helpers.command import TREX, trex
from tests.helpers.readme import README, blocks
from tests.helpers.waiting import until
from tests.listeners.writes.languages import LISTENERS, Site
from tests.sdk.drivers import need
from trex_paxos.core.access import Grant

MANUAL = README.parent / "docs" / "http.md"
NGINX = """
daemon off; master_process off; pid {place}/pid; error_log stderr; events {{}}
http {{
    access_log off; client_body_temp_path {place}/body; proxy_temp_path {place}/proxy;
    fastcgi_temp_path {place}/fastcgi; uwsgi_temp_path {place}/uwsgi; scgi_temp_path {place}/scgi;
    upstream trex {{ server unix:{0}; server unix:{1}; }}
    server {{ listen 127.0.0.1:{port}; {location} }}
}}
"""
HAPROXY = """
global
    maxconn 100
listen trex
    mode http
    bind 127.0.0.1:{port}
    balance roundrobin
    option redispatch 1
    timeout connect 5s
    timeout client 70s
    timeout server 70s
    server one unix@{0}
    server two unix@{1}
"""


class Agent:
    """An agent that may write ``web/``."""

    def __init__(self, site: Site, name: str, **variables: str):
        self._site, self._name = site, name
        self._place = site.cluster.directory / name
        self._place.mkdir()
        self.address = f"unix:{self._place}/http.sock"
        self._variables = {"TREX_AGENT_RUN_DIR": str(self._place / "run"), **variables}
        grant = Grant(name, "writer", ("web/",), follows=True)
        site.cluster.authority.issue(grant, site.cluster.credentials(name))
        (self._place / "agent.toml").write_text(f'http_write = "{self.address}"')
        self.start()

    def start(self) -> None:
        words = (
            self._place / "agent.toml",
            "--credentials",
            self._site.cluster.credentials(self._name),
        )
        self.child = self._site.run(self._name, TREX, "agent", "run", *words, **self._variables)

    def wait(self) -> None:
        until(lambda: self._tell("status").returncode == 0, explain=self.child.log.read_text)

    def reload(self) -> None:
        self.do("reload")

    def do(self, *words: str) -> None:
        ran = self._tell(*words)
        assert ran.returncode == 0, ran.stderr

    def _tell(self, *words: str):
        return trex("agent", *words, env=self._site.cluster.environment | self._variables)


def start_proxy(site: Site, kind: str, port: int, sockets: list[Path] | None = None) -> str:
    """Start "haproxy", "nginx" with the manual's recipe, "nginx-defaults" or "nginx-rewriting"."""
    program = kind.partition("-")[0]
    need(program)
    place = site.cluster.directory / f"proxy-{port}"
    place.mkdir()
    (recipe,) = blocks("nginx", MANUAL)
    location = {
        "nginx-defaults": re.sub(r"proxy_next_upstream.*", "", recipe),
        "nginx-rewriting": recipe.replace("http://trex;", "http://trex/;"),
    }.get(kind, recipe)
    sockets = sockets or [site.cluster.directory / f"{name}.sock" for name in LISTENERS]
    text = NGINX if program == "nginx" else HAPROXY
    (place / "conf").write_text(text.format(*sockets, place=place, port=port, location=location))
    flags = ("-e", "stderr", "-c") if program == "nginx" else ("-db", "-f")
    site.run(place.name, shutil.which(program), *flags, place / "conf")
    return f"http://127.0.0.1:{port}"
