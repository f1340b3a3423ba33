"""The certificates of the guide "Machines that come and go", without Vault."""

from __future__ import annotations

import shutil
from pathlib import Path

from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from benchmarks.crowd.cluster import FOLDER, Cluster
from tests.helpers.outside import CLIENTS, DAY_S, SERVERS, authority, new_key

DOMAIN = "web.example.com"
CLUSTERS_OWN = FOLDER / "credentials/listener"
LASTING_S = 3 * DAY_S


class Issuer:
    """A root with two levels of intermediates, which ``cluster`` trusts."""

    def __init__(self, cluster: Cluster) -> None:
        self._chain = b""
        self._signer = None
        for name in ("root", "site", "machines"):
            self._signer = authority(name, self._signer, key=new_key("rsa"), left_s=365 * DAY_S)
            self._chain = self._signer.pem + self._chain
            Path(f"{name}.pem").write_bytes(self._signer.pem)
        rights = "--role writer --follow --prefix web/{name}/"
        for words in (
            "ring create web --prefix web/ --tokens-per-weight 64",
            f"cert trust fleet --ca root.pem --match *.{DOMAIN} {rights}",
        ):
            cluster.trex(f"{words} --deadline 60").check_returncode()

    def issue(self, name: str, valid_s: int = LASTING_S) -> Path:
        """Give a machine its first or its next certificate. Returns its folder."""
        folder = FOLDER / "machines" / name
        if not folder.exists():
            folder.mkdir(0o700, parents=True)
            (folder / "node.key").symlink_to("node.pem")
            shutil.copy(CLUSTERS_OWN / "ca.pem", folder)
        host = f"{name}.{DOMAIN}"
        made = self._signer.issue(host, common_name=host, left_s=valid_s, uses=(SERVERS, CLIENTS))
        key = made.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        new = folder / "new.pem"
        new.touch(0o600)
        new.write_bytes(made.pem + self._chain + key)
        new.replace(folder / "node.pem")
        return folder
