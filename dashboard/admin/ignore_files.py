"""Ignore files, which keep private keys out of git and out of container images.

Git reads a ``.gitignore`` in every folder, so one lies beside the keys, and is copied with them. A
build reads ``.dockerignore`` only at the root of its context, so each root above the keys needs
rules. Lines are only ever added, and a rule that the user has negated with ``!`` stays negated.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from trex_paxos.runtime.files import read_regular

INIT_PREFIX: Final = ".init-"
"""Begins the name of the temporary folder in which a new cluster is written."""
_FOR_GIT: Final = ".gitignore"
_FOR_IMAGES: Final = ".dockerignore"
_IGNORE_ENDINGS: Final = (_FOR_IMAGES, ".containerignore")
"""A builder prefers a file such as ``Dockerfile.prod.dockerignore`` to ``.dockerignore``."""
_SIGN_OF_A_CONTEXT: Final = re.compile(r"(Docker|Container)file.*|.*\.(docker|container)ignore")


def keep_from_git(folder: Path, names: Sequence[str]) -> None:
    """Make git ignore ``names`` in ``folder``."""
    _add_rules(folder / _FOR_GIT, [f"/{name}" for name in names])


def keep_from_images(folder: Path, names: Sequence[str], *, may_be_context: bool = False) -> None:
    """Keep ``names`` in ``folder`` out of every build context of this user that contains them. With
    ``may_be_context``, ``folder`` counts as a context even before it has a Dockerfile."""
    folder = folder.resolve()
    if any(part.startswith(INIT_PREFIX) for part in folder.parts):
        return  # the keys are not in their final place yet
    for root in (folder, *folder.parents):
        found = _signs_of_a_context(root)
        is_context = found and root.stat().st_uid in (os.geteuid(), folder.stat().st_uid)
        if not is_context and not (may_be_context and root == folder):
            continue
        below = Path(re.sub(r"[][*\\\n]", "?", str(folder.relative_to(root))))
        rules = [f"/{below / name}" for name in names]
        for name in sorted({_FOR_IMAGES, *filter(_is_ignore_file, found)}):
            if _add_rules(root / name, rules) and found:
                sys.stderr.write(f"Added rules to {root / name}, so that no image gets the keys.\n")


def _signs_of_a_context(folder: Path) -> list[str]:
    try:
        return [each.name for each in folder.iterdir() if _SIGN_OF_A_CONTEXT.fullmatch(each.name)]
    except OSError:  # this user cannot build an image from a folder that cannot be listed
        return []


def _is_ignore_file(name: str) -> bool:
    return name.endswith(_IGNORE_ENDINGS)


def _add_rules(file: Path, rules: Sequence[str]) -> bool:
    """Append those ``rules`` that ``file`` lacks, and return True if there were any. A failure is
    only reported, because it must not stop a renewal or a revocation."""
    try:
        exists, folder = file.exists(), file.parent.stat()
        before = read_regular(file)[0] if exists else b""
        known = {line.strip().lstrip("!").strip("/") for line in os.fsdecode(before).splitlines()}
        new = [rule for rule in rules if not known & {rule.strip("/"), f"**/{Path(rule).name}"}]
        if not new:
            return False
        text = "\n".join(["", "# Private keys of TRex", *new, ""])
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW
        with os.fdopen(os.open(file, flags, folder.st_mode & 0o664), "wb") as opened:
            opened.write(os.fsencode(text if before else text.lstrip()))
            if not exists and os.geteuid() == 0:  # the folder's owner runs git
                os.fchown(opened.fileno(), folder.st_uid, folder.st_gid)
    except OSError as error:
        if os.access(file.parent, os.W_OK):  # else, as in a container, we commit nothing there
            sys.stderr.write(
                f"{file} cannot be changed ({error.strerror}), so git or an image may get private "
                f"keys. Make it a regular file with these lines: {' '.join(rules)}\n"
            )
        return False
    return True
