"""Certificates as a company makes them, without any tool of TRex."""

from __future__ import annotations

import datetime as dt
import ipaddress
import shutil
import subprocess
import time
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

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


class Issued:
    """A certificate for 127.0.0.1 whose dates are exact to the second, unlike those of ``openssl``.
    It is valid from ``from_s`` to ``left_s`` seconds from now, and may issue others. Without an
    ``issuer`` it is a root. ``renews`` is an earlier one whose key it keeps."""

    def __init__(
        self, name, issuer=None, left_s=90 * 86400, *, from_s=-86400, renews=None, more=()
    ):
        self.key = renews.key if renews else ec.generate_private_key(ec.SECP256R1())
        self.subject = x509.Name.from_rfc4514_string(f"CN={name}")
        self.issuer, now_s = issuer, int(time.time())
        self.until_s = now_s + left_s
        self.first_end_s = min(self.until_s, issuer.first_end_s) if issuer else self.until_s
        dates = (dt.datetime.fromtimestamp(now_s + each, dt.UTC) for each in (from_s, left_s))
        signer, serial = issuer or self, x509.random_serial_number()
        made = x509.CertificateBuilder(
            signer.subject, self.subject, self.key.public_key(), serial, *dates
        )
        host = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
        for extension in (x509.BasicConstraints(ca=True, path_length=None), host, *more):
            made = made.add_extension(extension, critical=False)
        signed = made.sign(signer.key, hashes.SHA256())
        self.pem = signed.public_bytes(serialization.Encoding.PEM)

    def write(self, file: Path) -> Path:
        """Replace ``file`` with it, its intermediates and its key."""
        form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
        pem, above = self.pem, self.issuer
        while above and above.issuer:
            pem, above = pem + above.pem, above.issuer
        return replaced(file, pem + self.key.private_bytes(*form, serialization.NoEncryption()))


def replaced(file: Path, content: bytes) -> Path:
    """Replace ``file`` in one step, with one that only its owner reads."""
    draft = file.with_suffix(".new")
    draft.write_bytes(content)
    draft.chmod(0o600)
    return draft.replace(file)
