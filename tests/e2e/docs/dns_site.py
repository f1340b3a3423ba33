"""The programs of the DNS recipes, with their own files. A benchmark uses them too."""

from __future__ import annotations

import re
import shutil
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from socketserver import TCPServer

from tests.helpers.readme import README, blocks
from trex_paxos.dashboard.local import Child

PAGE = README.parent / "deploy" / "dns.md"
NGINX = """
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {}
http {
    access_log off;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .;
    uwsgi_temp_path .; scgi_temp_path .;
    %s
}
"""
HAPROXY = """
global
    maxconn 100
defaults
    mode http
    timeout connect 5s
    timeout client 30s
    timeout server 30s
%s
"""
(NGINX_RECIPE,) = blocks("nginx", PAGE)
HAPROXY_RECIPE, FOR_A_PRIMARY = blocks("haproxy", PAGE)
PRIMARY_RECIPE = re.sub(
    "default-server .*",
    "default-server on-marked-down shutdown-sessions\nmode tcp",
    f"{HAPROXY_RECIPE}\n{FOR_A_PRIMARY}",
)
WITHOUT_RETRIES = {
    "nginx": NGINX_RECIPE.replace("upstream error timeout;", "upstream off;"),
    "haproxy": re.sub(
        r"retries \d+\n.*redispatch.*\n.*default-server.*", "retries 0", HAPROXY_RECIPE
    ),
}
"""A retry would hide a wrong answer."""
assert "upstream off" in WITHOUT_RETRIES["nginx"] and "retries 0" in WITHOUT_RETRIES["haproxy"]


class _SaysItsHost(BaseHTTPRequestHandler):
    wbufsize = 1024  # one write, because a health check hangs up after the head

    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.server.server_address[0].encode())

    def log_message(self, *_):
        pass


class _Server(ThreadingHTTPServer):
    request_queue_size = 128

    def server_bind(self):
        TCPServer.server_bind(self)  # without asking the machine's resolver for a name


@contextmanager
def web_server(host: str, port: int) -> Iterator[None]:
    with _Server((host, port), _SaysItsHost) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield
        finally:
            server.shutdown()


def served_by(port: int, timeout_s: float = 5) -> str:
    """The host of the server that answers through the proxy at ``port``; "" at a failure."""
    try:
        with closing(HTTPConnection("127.0.0.1", port, timeout=timeout_s)) as link:
            link.request("GET", "/")
            response = link.getresponse()
            return response.read().decode() if response.status == 200 else ""
    except OSError, HTTPException:
        return ""


@contextmanager
def running(folder: Path, name: str, *words: str | Path) -> Iterator[Child]:
    child = Child(name, [shutil.which(name) or name, *words], folder / f"{name}.log", {})
    try:
        yield child
    finally:
        child.kill()


def proxy(
    folder: Path, name: str, port: int, dns_port: int, web_port: int
) -> AbstractContextManager[Child]:
    """Nginx or haproxy, without retries and at other ports."""
    text = WITHOUT_RETRIES[name]
    for old, new in ((8080, port), (8600, dns_port), (8000, web_port)):
        text = text.replace(f":{old}", f":{new}")
    return proxy_with(folder, name, text)


def proxy_with(folder: Path, name: str, text: str) -> AbstractContextManager[Child]:
    """Nginx or haproxy with the recipe ``text``."""
    file = folder / f"{name}.conf"
    if name == "nginx":
        file.write_text(NGINX % text)
        return running(folder, name, "-p", folder, "-e", "stderr", "-c", file)
    file.write_text(HAPROXY % text)
    return running(folder, name, "-db", "-f", file)


def dnsmasq(folder: Path, *lines: str) -> AbstractContextManager[Child]:
    """A forwarder that knows no server but those of ``lines``."""
    file = folder / "dnsmasq.conf"
    file.write_text("\n".join(["no-resolv", "no-hosts", "stop-dns-rebind", *lines, ""]))
    return running(folder, "dnsmasq", "--no-daemon", f"--conf-file={file}")
