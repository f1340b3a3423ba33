"""Reloads a client's own certificate after it has been renewed, and logs a warning while it is due
for renewal.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final, TypeVar

from trex_paxos.client.driver.failures import FAILURES
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.credentials import ExpiredError, NotYetValidError
from trex_paxos.core.monitoring.certificates import Standing
from trex_paxos.core.wire.messages import StatusRequest
from trex_paxos.runtime.identity.certificate_expiry import Expiry, own_standing
from trex_paxos.runtime.identity.credentials import Credentials

LOG: Final = logging.getLogger("trex.client.certificate")
T = TypeVar("T")


@lru_cache(maxsize=256)
def _expiry_of(folder: Path) -> Expiry:
    """One ``Expiry`` per folder, so that a program with many clients still warns once a day."""
    return Expiry(LOG, {"folder": str(folder)}, part="client")


def look_at(credentials: Credentials) -> Standing:
    """Load a renewed certificate, and log a warning if the certificate is due for renewal. Returns
    what to report to the voter. The certificate's name must stay the same, because the
    client's session belongs to that name.
    """
    with suppress(ConfigError):  # in the middle of a renewal, the old files stay in use
        credentials.refresh(same_name=True)
    _expiry_of(credentials.folder).look(credentials)
    return own_standing(credentials)


def status_request(credentials: Credentials, request_id: int) -> StatusRequest:
    """A status request for an open connection. It tells the voter of a renewed certificate, because
    the connection still shows the old one."""
    own = look_at(credentials)
    return StatusRequest(request_id, certificate_until_s=own.until_s, is_certificate_due=own.is_due)


async def once_valid(make: Callable[[], T], deadline_s: float) -> T:
    """The result of ``make``, which reads credentials. If the certificate begins within
    ``deadline_s``, wait for that: the clock of its issuer may be a little ahead."""
    try:
        return make()
    except ExpiredError:
        FAILURES.add()  # a program that connects for each request gets no further
        raise
    except NotYetValidError as error:
        wait_s = error.begins_s - time.time()
        if wait_s > deadline_s:
            raise
    await asyncio.sleep(wait_s + 0.05)  # a timer may fire a little early
    return make()
