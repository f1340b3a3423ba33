"""Receiving files, and rejecting credentials from an outdated copy of the cluster's directory."""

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
"""A description of one credentials directory, with digests in place of the secrets:

- ``cluster``, ``holder``, ``certificate``: the certificate's cluster id, name and digest.
- ``rings``: for the voter key and the stream key, the number and digest of each key, in order.
- ``signing``: the digest of a voter's signing key.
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
    """Describe a credentials directory. None if it has no keys, or they are corrupt."""
    try:
        keys = tomllib.loads((directory / "keys.toml").read_text(encoding="utf-8"))
        certificate = describe_certificate(directory / "node.pem")
        rings = {
            ring: [[each["epoch"], digest(each["secret"].encode())] for each in keys[ring]]
            for ring in ("voter", "stream")
            if keys.get(ring)
        }
    except (OSError, ValueError, KeyError):
        return None
    signing = digest(keys["signing"].encode()) if "signing" in keys else ""
    return {**certificate, "rings": rings, "signing": signing} if certificate else None


def _phase(ring: list[Any]) -> tuple[int, int, int]:
    """Sorts the steps of rotations, whose keys are numbered [1], [1, 2], [2, 1], [2] and so on."""
    numbers = [number for number, _ in ring]
    return max(numbers), numbers[0], min(numbers)


def _why_outdated(sent: Keys, held: Keys) -> str:
    for ring in sorted(sent["rings"].keys() & held["rings"].keys()):
        ours, theirs = sent["rings"][ring], held["rings"][ring]
        if _phase(ours) < _phase(theirs):
            return f"a {ring} key from a later step of a rotation"
        for number, secret in ours:
            if dict(theirs).get(number, secret) != secret:
                return f"another {ring} key with the number {number}"
    # Signing keys have no numbers. A copy that has replaced one also knows the earlier certificate.
    is_replaced = sent["holder"] == held["holder"] and sent["signing"] != held["signing"]
    if is_replaced and sent["issued"] and held["certificate"] not in sent["issued"]:
        return "a signing key that this copy has not issued"
    return ""


def check_keys(keys: list[Keys]) -> None:
    """Fail if this server has newer or different keys of the same cluster than ``keys``."""
    for directory in matching(ETC / "credentials", "*"):
        held = describe_keys(directory)
        for sent in keys:
            if held and held["cluster"] == sent["cluster"] and (why := _why_outdated(sent, held)):
                raise StepError(
                    f"Your copy of ~/trex/cluster is outdated: {directory} has {why}. No keys were "
                    "sent here. Get the current copy from whoever changed the keys. If that copy "
                    "is lost, see docs/recovery.md#work-in-a-team."
                )


def receive(files: list[dict[str, Any]], keys: list[Keys]) -> None:
    """Store the files that follow each other on stdin. Each has a ``path`` in /etc/trex, a
    ``user``, a ``mode``, a ``size`` and a ``digest``. ``keys`` describes their credentials.

    The files get their names only when all are on the disk, because a voter does not start with an
    empty file, or with a key that is not its certificate's.
    """
    check_keys(keys)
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
