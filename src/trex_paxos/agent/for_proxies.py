"""Limits what the proxy agent may do, because it runs commands as root.

The *proxy agent* is the agent that ``trex-proxy-agent.service`` starts. It may only render files,
and it rejects configuration that other users can modify.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from trex_paxos.agent.settings import Settings
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.system.paths import matching

VARIABLE: Final = "TREX_PROXY_AGENT"
"""No flag: a reload may start an older version with the same command line."""
NAME: Final = "proxy-${HOSTNAME}"


def is_for_proxies() -> bool:
    """True in the agent of that unit, and in the ``trex agent check`` of its reload."""
    return os.environ.get(VARIABLE) == "1"


def check_limits(settings: Settings, path: Path) -> None:
    """Raise :class:`ConfigError` if ``settings``, read from ``path``, do more than keep files, or
    if another user can change them."""
    for key, place in settings.places.items():
        if key in ("http", "http_write", "store", "dns") or key.startswith("members."):
            raise ConfigError(
                f"{place}: {key}: the proxy agent may only render files, because it runs as root. "
                "Move this setting to /etc/trex/agent.d, which trex-agent reads"
            )
    templates = [each.template for each in settings.files.values()]
    # The folder also holds the scripts of `check` and `then`.
    for each in (path, *sorted(matching(path, "[!.]*")), *templates):
        with suppress(OSError):  # a missing template stops only its own file
            _check_writers(each)


def _check_writers(path: Path) -> None:
    found = path.stat()
    has_other_group = found.st_mode & stat.S_IWGRP and found.st_gid not in (0, os.getegid())
    if found.st_uid not in (0, os.geteuid()) or has_other_group or found.st_mode & stat.S_IWOTH:
        raise ConfigError(
            f"another user can change {path}, and so could run commands as root. Check its "
            f"content, and run `chown root: {path} && chmod go-w {path}`"
        )
