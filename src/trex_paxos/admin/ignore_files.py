"""Keeps private keys out of git and container images, by adding rules to ignore files.

Git reads a ``.gitignore`` in every directory, so that file is placed next to the keys and is copied
along with them. An image build reads ``.dockerignore`` only at the root of its build context, so
every context that contains the keys needs its own rules. The user's lines are never changed, and a
rule that the user has negated stays negated.

The search for build contexts goes up from the keys, and stops at the root of the repository. A git
submodule counts as part of the repository that contains it.
"""

from __future__ import annotations

import os
import re
import sys
from codecs import BOM_UTF8
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from trex_paxos.admin.ignore_rules import (
    admitting,
    excluding,
    has_rule,
    rule_for,
    with_rule,
    without_strays,
)
from trex_paxos.runtime.system.durable import write_whole
from trex_paxos.runtime.system.files import read_regular
from trex_paxos.runtime.system.paths import exists

INIT_PREFIX: Final = ".init-"
"""Begins the name of the temporary folder in which a new cluster is written."""
_FOR_GIT: Final = ".gitignore"
_FOR_IMAGES: Final = ".dockerignore"
_IGNORE_ENDINGS: Final = (_FOR_IMAGES, ".containerignore")
"""A builder prefers a file such as ``Dockerfile.prod.dockerignore`` to ``.dockerignore``."""
_SIGN_OF_A_CONTEXT: Final = re.compile(
    r"(Docker|Container)file.*"
    r"|(?i:(.*[._-])?(docker|container)file([.-].*)?)"
    r"|.*\.(docker|container)ignore"
    r"|(.*[.-])?compose([._-].*)?\.ya?ml"
    r"|docker-bake\..*"
)
_DOCKERFILE_FOLDERS: Final = ("docker", ".docker", ".devcontainer")
"""A Dockerfile in one of these is usually built with the folder above as its context."""
_SIGNS_OF_A_REPOSITORY: Final = (".git", ".hg")
_SUBMODULE_PATH: Final = re.compile(r'^\s*path\s*=\s*"?(.+?)"?\s*$', re.MULTILINE)
_GUARDED: Final = ("ca.key", "keys.toml", "admin/node.key")
"""The files in ``authority/`` and ``credentials/`` that give control of the whole cluster."""
_OF_HOLDERS: Final = ("*/node.key", "*/keys.toml")


def keep_from_git(folder: Path, names: Sequence[str]) -> None:
    """Make git ignore ``names`` in ``folder``."""
    rules = [f"/{name}" for name in names]

    def add(lines: list[str]) -> list[str]:
        for rule in rules:
            if not has_rule(lines, rule):
                lines = with_rule(lines, rule, len(lines))
        return lines

    _edit(folder / _FOR_GIT, add, rules)


def keep_from_images(folder: Path, names: Sequence[str], *, may_be_context: bool = False) -> None:
    """Keep ``names`` in ``folder`` out of every build context of this user that contains them. With
    ``may_be_context``, ``folder`` counts as a context even before it has a Dockerfile."""
    folder = folder.resolve()
    if any(part.startswith(INIT_PREFIX) for part in folder.parts):
        return  # the keys are not in their final place yet
    for root in (folder, *folder.parents):
        found = _signs_of_a_context(root)
        is_context = found and root.stat().st_uid in (os.geteuid(), folder.stat().st_uid)
        if is_context or (may_be_context and root == folder):
            paths = [folder.relative_to(root) / name for name in names]
            for file in sorted({root / _FOR_IMAGES, *filter(_is_ignore_file, found)}):
                if _exclude(file, root, paths) and found:
                    sys.stderr.write(
                        f"Added rules to {file}, to keep the private keys out of container "
                        "images.\n"
                    )
        is_repository = any(os.path.lexists(root / name) for name in _SIGNS_OF_A_REPOSITORY)
        if is_repository and not _is_submodule(root):
            break  # the folders above belong to another project


def _is_submodule(repository: Path) -> bool:
    """True if a repository above lists ``repository`` as a part of its own project."""
    for above in repository.parents:
        with suppress(OSError):
            listed = os.fsdecode(read_regular(above / ".gitmodules")[0])
            if repository in (above / path for path in _SUBMODULE_PATH.findall(listed)):
                return True
    return False


def _signs_of_a_context(root: Path) -> list[Path]:
    below = [each for name in _DOCKERFILE_FOLDERS for each in _signs_in(root / name)]
    # A plain `docker/.dockerignore` is for another context, the folder `docker` itself.
    return _signs_in(root) + [each for each in below if each.name not in _IGNORE_ENDINGS]


def _signs_in(folder: Path) -> list[Path]:
    try:
        return [each for each in folder.iterdir() if _SIGN_OF_A_CONTEXT.fullmatch(each.name)]
    except OSError:  # this user cannot build an image from a folder that cannot be listed
        return []


def _is_ignore_file(file: Path) -> bool:
    return file.name.endswith(_IGNORE_ENDINGS)


def _exclude(file: Path, root: Path, paths: Sequence[Path]) -> bool:
    """Exclude ``paths`` in ``file``, an ignore file of the context ``root``. True if it changed,
    and there is nothing to warn of."""
    keys = (path / name for path in paths for name in _GUARDED)
    guarded = [key for key in keys if os.path.lexists(root / key)]
    leaks: dict[str, Path] = {}

    def add(lines: list[str]) -> list[str]:
        of_holders = _negated_keys(lines, root, paths)
        for path in paths:
            # Only with a new rule. What the user has negated after an old one stays negated.
            if (new := excluding(lines, path, guarded)) != lines:
                lines = without_strays(new, path, [*guarded, *of_holders])
        for key in (*guarded, *of_holders):
            negation = admitting(lines, key)
            # A holder's folder that a line names is what an image is meant to get.
            is_named = any(key.parent.name in line for line in lines if admitting([line], key))
            if negation and (key in guarded or not is_named):
                leaks.setdefault(negation, key)
        return lines

    has_changed = _edit(file, add, [rule_for(path) for path in paths])
    for negation, key in leaks.items():
        sys.stderr.write(
            f"Warning: images get {key}, because of the line {negation!r} in {file}. Negate only "
            "what a container image needs, such as a single credentials directory.\n"
        )
    return has_changed and not leaks


def _negated_keys(lines: Sequence[str], root: Path, paths: Sequence[Path]) -> list[Path]:
    """The holders' keys below ``paths`` that some negation matches. No other key can get in, and
    checking all keys of a fleet against all ``lines`` would take seconds."""
    negations = [line for line in lines if line.strip().startswith("!")]
    if not negations:
        return []
    found = (key for path in paths for name in _OF_HOLDERS for key in (root / path).glob(name))
    keys = (key.relative_to(root) for key in found)
    return sorted(key for key in keys if admitting(negations, key))


def _edit(file: Path, add: Callable[[list[str]], list[str]], rules: Sequence[str]) -> bool:
    """Let ``add`` put ``rules`` among the lines of ``file``. True if that has changed the file. A
    failure is only reported, because it must not stop a renewal or a revocation."""
    try:
        had_file, folder = exists(file), file.parent.stat()
        before = read_regular(file)[0] if had_file else b""
        mark = BOM_UTF8 if before.startswith(BOM_UTF8) else b""  # it must stay first
        text = os.fsdecode(before.removeprefix(mark))
        lines = text.removesuffix("\n").split("\n") if text else []
        if (new := add(lines)) == lines:
            return False
        after = mark + os.fsencode("\n".join([*new, ""]))
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW
        with os.fdopen(os.open(file, flags, folder.st_mode & 0o664), "wb") as opened:
            if after.startswith(before):  # appending also works in a file of another user
                opened.write(after.removeprefix(before))
            else:  # in one step, so that a crash loses none of the user's lines
                write_whole(file, [after], like=os.fstat(opened.fileno()))
            if not had_file and os.geteuid() == 0:  # the folder's owner runs git
                os.fchown(opened.fileno(), folder.st_uid, folder.st_gid)
    except OSError as error:
        if os.access(file.parent, os.W_OK):  # else, as in a container, we commit nothing there
            sys.stderr.write(
                f"{file} cannot be changed ({error.strerror}), so git or an image may get private "
                f"keys. Make it a regular file with these lines: {' '.join(rules)}\n"
            )
        return False
    return True
