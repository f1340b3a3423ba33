"""A web server with one worker, which knows nothing of TRex. Files switch its faults on."""

from __future__ import annotations

import json
import sys
import time
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import TCPServer
from typing import Final

SLOW_S: Final = 0.5


class Page(BaseHTTPRequestHandler):
    """Answers in the format of the guide's program."""

    def do_GET(self) -> None:
        """Answer a check or a request."""
        while Path("hung").exists():
            time.sleep(0.1)
        if self.path.endswith("=slow"):
            time.sleep(SLOW_S)
        if self.path == "/health" and Path("unhealthy").exists():
            self.send_error(HTTPStatus.SERVICE_UNAVAILABLE)
            return
        self.send_response(HTTPStatus.OK)
        self.end_headers()
        self.wfile.write(json.dumps({"machine": Path.cwd().name, "profile": "none 0 0"}).encode())


if __name__ == "__main__":
    TCPServer.request_queue_size = 1024
    TCPServer((sys.argv[1], int(sys.argv[2])), Page).serve_forever()
