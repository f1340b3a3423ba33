"""Finding and reading a cluster file, and finding the credentials beside that file."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final, TypeAlias

from trex_paxos.core.cluster import ClusterConfig, ConfigError, parse_cluster
from trex_paxos.core.credentials import FOLDER, PRIVATE_FILE
from trex_paxos.runtime.system.files import (
    SETTINGS_BYTES_MAX,
    check_depth,
    how_to_read,
    input_name,
    is_stream,
    read_file,
    text_of,
)

ADMIN: Final = "admin"
"""The name of a client's default credentials."""

ClusterSource: TypeAlias = ClusterConfig | tuple[ClusterConfig, Path] | Path | str | None
"""The ways in which a program can name a cluster: see :func:`find_cluster`."""

_piped: Final[dict[Path, tuple[ClusterConfig, Path]]] = {}
"""Cluster files that came from a pipe, which cannot be read again."""


def read_cluster(
    path: tuple[ClusterConfig, Path] | Path | str | None = None,
) -> tuple[ClusterConfig, Path]:
    """Read the cluster file at ``path``, or else at ``TREX_CONFIG``, or else ``cluster.toml`` in
    the current directory.

    Returns the configuration and the file's directory. If you pass such a pair as ``path``, it is
    returned unchanged. For a pipe or ``-``, the directory is the current one. Raises
    :class:`ConfigError` if the file is unreadable or invalid.
    """
    if isinstance(path, tuple):
        return path
    file = Path(path or os.environ.get("TREX_CONFIG") or "cluster.toml")
    if file in _piped:
        return _piped[file]
    name = input_name(file)
    try:
        text = text_of(read_file(file, SETTINGS_BYTES_MAX))
        check_depth(text)
    except OSError as error:
        advice = "Specify it with --config or TREX_CONFIG, or create one with `trex init`"
        if isinstance(error, PermissionError):
            advice = how_to_read(file)
        raise ConfigError(
            f"cannot read the cluster file {name}: {error.strerror}. {advice}"
        ) from error
    except ValueError as error:
        raise ConfigError(f"{name}: {error}") from error
    if is_stream(file):
        _piped[file] = parse_cluster(text, name), Path.cwd()
        return _piped[file]
    return parse_cluster(text, name), file.resolve().parent


def credentials_folder(base: Path, given: Path | str | None, name: str) -> Path:
    """The folder of credentials: ``given``, or else the folder that TREX_CREDENTIALS names, or else
    ``credentials/name`` beside the cluster file, whose folder is ``base``."""
    return Path(given or os.environ.get("TREX_CREDENTIALS") or base / FOLDER / name)


def reading_credentials(base: Path, given: Path | str | None) -> Path:
    """The folder of credentials for a command that only reads. This is the default of
    :func:`credentials_folder` if that folder exists. A node's machine lacks that folder: the result
    is then the first sibling folder whose key this user can read. A voter's and the listener's come
    first, because an application's certificate may see only a part of the data."""
    folder = credentials_folder(base, given, ADMIN)
    if given or os.environ.get("TREX_CREDENTIALS") or os.path.exists(folder):  # noqa: PTH110 - never raises
        return folder
    usable = [each for each in folder.parent.glob("*") if os.access(each / PRIVATE_FILE, os.R_OK)]
    of_voters = [each for each in usable if each.name.startswith("voter-")]
    of_listeners = [each for each in usable if each.name == "listener"]
    return min(of_voters or of_listeners or usable, default=folder)


def find_cluster(
    cluster: ClusterSource, credentials: Path | str | None, name: str
) -> tuple[ClusterConfig, Path]:
    """Resolve a program's arguments to a cluster configuration and a credentials folder.

    ``cluster`` is a configuration, a result of :func:`read_cluster`, the path of a cluster file, or
    None for the default of :func:`read_cluster`. ``credentials`` and ``name`` are as in
    :func:`credentials_folder`. Raises :class:`ConfigError` if the cluster file is unreadable or
    invalid.
    """
    base = Path()
    if not isinstance(cluster, ClusterConfig):
        cluster, base = read_cluster(cluster)
    return cluster, credentials_folder(base, credentials, name)
