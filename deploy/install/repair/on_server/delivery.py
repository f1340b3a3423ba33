"""Receiving files, and comparing keys with those of the operator, whose copy may be outdated."""

from __future__ import annotations

import base64
import hashlib
import os
import pwd
import re
import sys
import tempfile
import tomllib
from pathlib import Path
from typing import Any

from repair.on_server.host import ETC, StepError, sync
from repair.on_server.paths import matching

Keys = dict[str, Any]
"""A description of a voter's credentials, with digests in place of the secrets:

- ``cluster``, ``holder``, ``certificate``: the certificate's cluster id, name and digest.
- ``signing``: the digest of the signing key.
- ``issued``: only from the operator, the digests of all certificates that the holder has had.
"""


def digest(data: bytes) -> str:
    """The SHA-256 digest of ``data``."""
    return hashlib.sha256(data).hexdigest()


def describe_certificate(path: Path) -> Keys:
    """The part of :data:`Keys` that is in a certificate. Empty if TRex did not issue it."""
    encoded = base64.b64decode(path.read_bytes().partition(b"-----END")[0].split(b"-----")[-1])
    found = re.search(rb"trex://([0-9a-f]{32})/(\w+/(?:voter-\d+)?)", encoded)
    if found is None:
        return {}
    cluster, holder = found[1].decode(), found[2].decode()
    return {"cluster": cluster, "holder": holder, "certificate": digest(encoded)}


def describe_keys(directory: Path) -> Keys | None:
    """Describe a credentials directory. None if it has no signing key, or is corrupt."""
    try:
        signing = tomllib.loads((directory / "keys.toml").read_text(encoding="utf-8"))["signing"]
        certificate = describe_certificate(directory / "node.pem")
    except (OSError, ValueError, KeyError):
        return None
    return {**certificate, "signing": digest(signing.encode())} if certificate else None


def read_keys(name: str, cluster_id: str) -> str:
    """The keys in the voter's credentials ``name``. Empty unless they are of this cluster."""
    directory = ETC / "credentials" / name
    is_ours = (describe_keys(directory) or {}).get("cluster") == cluster_id
    return (directory / "keys.toml").read_text(encoding="utf-8") if is_ours else ""


def _check_signing_key(sent: Keys) -> None:
    """Signing keys have no numbers. A copy that has replaced one knows the earlier certificate."""
    for directory in matching(ETC / "credentials", "*"):
        held = describe_keys(directory)
        is_same_voter = held and all(held[key] == sent[key] for key in ("cluster", "holder"))
        if not (held and is_same_voter and sent["issued"]) or held["signing"] == sent["signing"]:
            continue
        if held["certificate"] not in sent["issued"]:
            raise StepError(
                f"Your copy of ~/trex/cluster is outdated: {directory} has a signing key that this "
                "copy has not issued. No keys were sent here. Get the current copy, or issue "
                "another key: see docs/security.md#replace-a-voters-signing-key."
            )


def receive(files: list[dict[str, Any]], keys: list[Keys]) -> None:
    """Store the files that follow each other on stdin. Each has a ``path`` in /etc/trex, a
    ``user``, a ``mode``, a ``size`` and a ``digest``. ``keys`` describes their signing keys.

    The files get their names only when all are on the disk, because a voter does not start with an
    empty file, or with a key that is not its certificate's.
    """
    for each in keys:
        _check_signing_key(each)
    accounts = {file["user"]: _account(file["user"]) for file in files}
    drafts: dict[Path, Path] = {}
    try:
        for file in files:
            data, target = sys.stdin.buffer.read(file["size"]), ETC / file["path"]
            if digest(data) != file["digest"]:
                raise StepError(
                    f"{target} did not arrive intact, so no file was replaced. Check that root's "
                    "login scripts do not read their input."
                )
            account = accounts[file["user"]]
            if target.parent != ETC:
                target.parent.mkdir(parents=True, exist_ok=True)
                os.chown(target.parent, *account)
                target.parent.chmod(0o700)
            descriptor, name = tempfile.mkstemp(dir=target.parent, prefix=".sent.")
            drafts[Path(name)] = target
            with os.fdopen(descriptor, "wb") as draft:
                os.fchown(descriptor, *account)
                os.fchmod(descriptor, file["mode"])
                draft.write(data)
        directories = {target.parent for target in drafts.values()}
        sync(*directories)
        for path, target in drafts.items():
            path.replace(target)
        sync(*directories)
    finally:
        for path in drafts:
            path.unlink(missing_ok=True)


def _account(user: str) -> tuple[int, int]:
    try:
        entry = pwd.getpwnam(user)
    except KeyError:
        raise StepError(f"There is no user {user}, so no file was replaced. Create it.") from None
    return entry.pw_uid, entry.pw_gid
