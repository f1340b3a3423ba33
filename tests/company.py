"""Certificates as a company makes them: with ``openssl``, and without any tool of TRex."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

AUTHORITY = "basicConstraints=critical,CA:TRUE"


def certificate(folder: Path, name: str, issuer: str = "", *extensions: str, rsa=False) -> Path:
    """Write NAME.crt, NAME.key and NAME.pem, which has both and is returned. The common name is
    ``name``. Without an ``issuer`` it is a root."""
    if not shutil.which("openssl"):
        pytest.skip("no openssl")
    key = "rsa:2048" if rsa else "ec -pkeyopt ec_paramgen_curve:P-256"
    words = f"req -x509 -config /dev/null -nodes -days 2 -subj /CN={name} -newkey {key}"
    words += f" -keyout {name}.key -out {name}.crt"
    words += f" -CA {issuer}.crt -CAkey {issuer}.key" if issuer else f" -addext {AUTHORITY}"
    words += "".join(f" -addext {each}" for each in extensions or ["subjectKeyIdentifier=hash"])
    subprocess.run(["openssl", *words.split()], cwd=folder, check=True, capture_output=True)
    both = folder / f"{name}.pem"
    both.write_text("".join((folder / f"{name}.{each}").read_text() for each in ("crt", "key")))
    return both
