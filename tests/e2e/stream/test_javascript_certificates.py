"""The JavaScript example takes up renewed certificates, and trusts a further authority."""

from __future__ import annotations

import json
import shutil
import ssl
import subprocess
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from tests.e2e.stream.test_http import DEADLINE_S, NODE, example

pytestmark = pytest.mark.skipif(
    not NODE or not shutil.which("openssl"), reason="needs Node.js and openssl"
)


def issue(folder):
    """Make a self-signed certificate, and return its file and that of its key."""
    folder.mkdir()
    command = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout node.key "
        f"-out node.pem -subj /CN={folder.name} -addext subjectAltName=IP:127.0.0.1"
    )
    subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
    shutil.copy(folder / "node.pem", folder / "ca.pem")
    return folder / "node.pem", folder / "node.key"


def test_the_follower_outlasts_an_expired_certificate_but_no_other_refusal(tmp_path, monkeypatch):
    refusals = {"old": "the certificate has expired", "new": "new may not read this ring"}

    class Refuse(BaseHTTPRequestHandler):
        def do_GET(self):
            name = dict(self.connection.getpeercert()["subject"][0])["commonName"]
            shutil.copytree(tmp_path / "new", tmp_path / "old", dirs_exist_ok=True)
            self.send_response(403)
            self.end_headers()
            self.wfile.write(json.dumps({"error": "forbidden", "message": refusals[name]}).encode())

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*issue(tmp_path / "server"))
    context.verify_mode = ssl.CERT_REQUIRED
    for name in refusals:
        context.load_verify_locations(issue(tmp_path / name)[0])
    monkeypatch.setenv("NODE_EXTRA_CA_CERTS", str(tmp_path / "server" / "node.pem"))
    with HTTPServer(("127.0.0.1", 0), Refuse) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        server.timeout = DEADLINE_S
        url = f"https://127.0.0.1:{server.server_port}"
        follower = example("follow", tmp_path, url, "key", str(tmp_path / "old"))
        try:
            for refusal in refusals.values():
                server.handle_request()
                follower.wait_for_line(refusal, DEADLINE_S)
            assert follower.wait(DEADLINE_S) == 1
        finally:
            follower.kill()
