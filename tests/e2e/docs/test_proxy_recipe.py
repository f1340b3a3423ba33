"""The recipe for a proxy in production, with real nginx and HAProxy, without systemd or root."""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest

from tests.e2e.docs.manual import BIN
from tests.e2e.docs.proxy_site import RELOADED, RING, SERVER, open_site
from tests.helpers.readme import README, blocks, run_block
from tests.helpers.waiting import SOON_S, until

pytestmark = pytest.mark.e2e

DEPLOY = README.parent / "deploy"
UNIT = (DEPLOY / "trex-proxy-agent.service").read_text()
_, NGINX, HAPROXY, START, CHANGE = blocks("sh", DEPLOY / "proxy.md")
BLOCKS = {"nginx": NGINX, "haproxy": HAPROXY}
STARTS = {
    "nginx": "nginx -p . -c nginx.conf -g 'daemon off;' &",
    "haproxy": "haproxy -W -f haproxy.cfg -S /run/haproxy-master.sock &",
}
SYSTEMCTL = """#!/bin/sh
# Like Debian's units, a reload only sends a signal.
case "$1" in show) echo {pid} ;; reload) kill -{signal} {pid} ;; *) exit 1 ;; esac
"""
NEEDS_ROOT = r"^(apt-get|cp -n|include /etc|user| +(log|chroot|user|group|stats)) .*\n"
TEMPORARY = "".join(
    f" {each}_temp_path tmp;" for each in ("client_body", "proxy", "fastcgi", "scgi", "uwsgi")
)


@pytest.fixture
def run_folder():
    with tempfile.TemporaryDirectory() as short:  # the path of a socket is limited
        yield Path(short)


@pytest.mark.parametrize("program", BLOCKS)
def test_the_proxy_follows_the_ring_and_a_failed_reload_is_no_success(
    program, tmp_path, run_folder, monkeypatch
):
    if not (shutil.which(program) and (program == "nginx" or shutil.which("socat"))):
        pytest.skip(f"{program} or socat is not on the PATH")
    monkeypatch.setenv("PATH", f"{tmp_path}:{BIN}:{os.environ['PATH']}")

    def moved(text):
        text = re.sub(NEEDS_ROOT, "", text, flags=re.MULTILINE)
        text = re.sub(r"/etc/(trex|nginx|haproxy)|/var/log/nginx", str(site.folder), text)
        text = re.sub(r"(listen |bind :)80\b", r"\1PORT", text).replace(" :PORT", " PORT")
        # The recipe's check gives no prefix, so a relative path would be in nginx's own folder.
        temporary = TEMPORARY.replace(" tmp", f" {site.folder}/tmp")
        text = text.replace("PORT", address).replace("http {", "http {" + temporary)
        text = text.replace("worker_processes auto", "worker_processes 2")
        return text.replace("/run/", f"{run_folder}/")

    with open_site(tmp_path) as site:
        address, folder = f"127.0.0.1:{site.ports[0]}", site.folder / "proxy.d"
        run_block("umask 022\n" + moved(BLOCKS[program]), site.folder)
        (template,) = folder.glob("*.j2")
        file = site.folder / template.stem
        site.type(*RING)
        site.type("trex members join web/2 --address 127.0.0.1:8002")  # nothing listens there
        site.type(f"trex render {template} --to {file} --once")
        proxy = site.type(moved(STARTS[program]))
        until(lambda: site.ask() in (502, 503), explain=lambda: proxy.output)
        signal = "HUP" if program == "nginx" else "USR2"
        (tmp_path / "systemctl").write_text(SYSTEMCTL.format(pid=proxy.pid, signal=signal))
        (tmp_path / "systemctl").chmod(0o755)

        site.type(SERVER[0])
        site.type("trex members join web/1 --address 127.0.0.1:8001")
        variables = " ".join(re.findall(r"^Environment=(TREX_(?!C).*)", UNIT, re.MULTILINE))
        start = re.search(r"^ExecStart=/opt/trex/bin/(.*)", UNIT, re.MULTILINE)[1]
        agent = site.type(moved(f"env {variables} {start} &"))
        agent.wait_for_line(RELOADED, SOON_S)
        until(lambda: site.ask() == 200, explain=lambda: agent.output)
        site.type(moved(START.splitlines()[-1]))

        template.write_text(template.read_text() + "# changed\n")
        site.type(moved(CHANGE))
        assert "# changed" in file.read_text()
        assert agent.terminate(SOON_S) == 0

        with socket.create_server(("127.0.0.1", 0)) as taken:
            other = f"127.0.0.1:{taken.getsockname()[1]}"
            file.write_text(file.read_text().replace(address, other))
            script = (folder / f"reload-{program}").read_text()
            if program == "nginx":  # its failure shows only at the end of the wait
                script = script.replace("seq 200", "seq 5")
            ran = subprocess.run(["sh", "-c", script], capture_output=True, text=True)
            assert ran.returncode == 1 and "keeps its old configuration" in ran.stderr
            until(lambda: site.ask() == 200)
