"""A client's own certificate: the warnings in its log, and its error after the end."""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final

from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.certificate_expiry import Expiry
from trex_paxos.runtime.credentials import Credentials
from trex_paxos.runtime.logs import spell_out

LOG: Final = logging.getLogger("trex.client.certificate")
LOG.addFilter(spell_out)


@lru_cache(maxsize=256)
def _expiry_of(folder: Path) -> Expiry:
    """One for each folder, so that a program which opens many clients still warns once a day."""
    return Expiry(LOG, {"folder": str(folder)}, part="client")


def look_at(credentials: Credentials) -> int:
    """Take up a renewed certificate, and log a warning if the certificate is due. Returns its end,
    in seconds since 1970. The name must stay the same, because the client's session has it."""
    with suppress(ConfigError):  # in the middle of a renewal, the old files stay in use
        credentials.refresh(same_name=True)
    _expiry_of(credentials.folder).look(credentials)
    return credentials.until_s
