"""A tour of the agent: each key of its file, its commands and its port."""

from __future__ import annotations

import socket
import tempfile
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, NamedTuple

from tests.helpers.waiting import until
from tests.released.survey import ports
from tests.released.survey.session import PATIENT_S, Session

FILE = """
http = "{http}"
store = "agent-store"
name = "agent-${{HOSTNAME}}"

[members.web]
id = "agent/web"
ring = "agent"
address = "{http}"
zone = "a"
weight = 2
attribute = {{ rack = "r1" }}
ttl = "600s"
check = "http://{http}/livez"
check_interval = "200ms"
check_timeout = "60s"
check_failures = 5
grace = "2m"
linger = 0

[members.primary]
id = "agent/primary"
token = [7]
ttl = 600
check_command = "true"
strict = true
linger = 0

[files.all]
template = "agent.j2"
to = "agent.conf"
check = 'test -s "$TREX_FILE"'
then = "touch agent.reloaded"
allow_empty = true
var = {{ site = "paris" }}
pause = "10ms"
deadline = "60s"
"""
"""With ``DNS`` and ``WRITES``, this has each key of the file. The agent refuses unknown keys."""
WRITES = 'http_write = "unix:{path}"'
TEMPLATE = """{{ var.site }} {{ keys("col").our }}
{% for ring in rings() %}{% for each in serving(ring) %}{{ each.number }} {% endfor %}{% endfor %}
"""
"""Uses the names that templates have had since the agent exists, and fails if one is gone."""
DNS = """
[dns]
listen = ["{address}"]
allow = ["127.0.0.0/8"]
domains = ["trex.internal"]
ttl = 0
zone = "a"
"""
FILTERS = '{{ "false" | bool }} {{ "[1]" | from_json }}'
"""As new as ``[dns]``."""
LATE_METRICS = (
    "trex_history_oldest_slot",
    "trex_store_size_bytes",
    "trex_listener_age_seconds",
    "trex_voter_heard_age_seconds",
)


class _Socket(NamedTuple):
    """As a ``Port``, for :func:`ports.api`."""

    name: str
    path: str

    def get(self, path: str) -> str:
        with closing(HTTPConnection("localhost")) as connection:
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(PATIENT_S)
            connection.sock.connect(self.path)
            connection.request("GET", path)
            return connection.getresponse().read().decode()


def tour(session: Session, cluster: Any) -> None:
    if not session.has("trex agent run"):
        return
    port = session.port("trex agent http")
    file = Path("agent.toml").absolute()
    text, template = FILE.format(http=port.address), TEMPLATE
    if session.has("trex members drain", "--linger"):  # as new as [dns]
        text += DNS.format(address=session.port("trex agent dns").address)
        template += FILTERS
    file.write_text(text)
    Path("agent.j2").write_text(template)
    session.trex("ring create", "agent --prefix agent/", keep=False)
    if not session.run(cluster, "agent check", file):
        return
    with tempfile.TemporaryDirectory() as folder:  # a socket's path has at most 107 bytes
        run_dir = "--run-dir", folder
        if takes_writes := session.has("trex lock", "--permits"):  # as new as http_write
            file.write_text(WRITES.format(path=f"{folder}/http.sock") + text)
        agent = cluster.start("agent", "trex_paxos.dashboard.cli", "agent", "run", file, *run_dir)
        until(Path("agent.reloaded").exists, PATIENT_S, explain=lambda: agent.output)
        until(lambda: _states(session, folder) == {"up"}, PATIENT_S, explain=lambda: agent.output)
        session.trex("agent status", f"--run-dir {folder}")
        session.lines.update(line for line in ports.api(port) if f"route {port.name} GET" in line)
        session.request(port, "GET /v1/ring/pick", "/v1/ring/pick?ring=agent&key=apple")
        ports.monitor(session, port, LATE_METRICS)
        if takes_writes:
            writes = ports.api(_Socket("trex agent http_write", f"{folder}/http.sock"))
            session.lines.update(line for line in writes if line.startswith("route "))
        session.run(cluster, "agent reload", *run_dir)
        session.run(cluster, "agent unlist", "web", *run_dir)
        session.run(cluster, "agent relist", "web", *run_dir)
        session.lines.add(f"exit-code trex agent run {agent.terminate(PATIENT_S)}")
    if session.has("trex agent status", "--fail-on-warning"):  # as new as the problems
        _report_problem(session, cluster)


def _report_problem(session: Session, cluster: Any) -> None:
    """Only an agent with a problem fills the key ``problems`` of `trex listeners`."""
    Path("stuck.toml").write_text('[files.stuck]\ntemplate = "stuck.j2"\nto = "stuck.conf"')
    Path("stuck.j2").write_text("{{ config.missing }}")

    def reported() -> list[Any]:
        rows = session.trex("listeners", code=None, keep=False) or ()
        return [each for row in rows for each in row["problems"]]

    with tempfile.TemporaryDirectory() as folder:
        words = "agent", "run", Path("stuck.toml").absolute(), "--run-dir", folder
        agent = cluster.start("stuck", "tests.released.survey.impatient", *words)
        problems = until(reported, PATIENT_S, explain=lambda: agent.output)
        session.add_keys("json trex listeners", problems, "[].problems")
        agent.terminate(PATIENT_S)


def _states(session: Session, folder: str) -> set[str]:
    status = session.trex("agent status", f"--run-dir {folder}", code=None, keep=False)
    return {each["state"] for each in status["members"]} if status else set()
