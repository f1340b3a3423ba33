"""The start of a process: which errors are retried, for how long, and the final exit code."""

from __future__ import annotations

import errno
import os
import ssl

import pytest
from msgspec.structs import replace

from trex_paxos.admin.cluster_init import cluster_file
from trex_paxos.core.cluster import ConfigError, parse_cluster
from trex_paxos.core.credentials import ExpiredError, NotYetValidError
from trex_paxos.runtime.net.sockets import AddressError
from trex_paxos.runtime.processes.process import (
    SERVICE_WAIT_S,
    START_WAIT_S,
    look_up,
    missing,
    start_wait_s,
)


def caused(number: int, file: str | None = None) -> ConfigError:
    """An error for people, and what the operating system said."""
    error = ConfigError("something is wrong")
    error.__cause__ = OSError(number, os.strerror(number), file)
    return error


@pytest.mark.parametrize(
    ("error", "comes"),
    [
        (AddressError("no such name"), True),
        (NotYetValidError("not valid before tomorrow"), True),
        (ExpiredError("expired yesterday"), False),
        (caused(errno.ENOSPC, "/journal"), True),
        (caused(errno.ENOMEM), True),
        (caused(errno.ENOENT, "/etc/trex/cluster.toml"), False),
        (caused(errno.EADDRINUSE), False),
    ],
)
def test_what_a_start_waits_for(error, comes):
    found = missing(error)
    assert found is not None and found.comes == comes


@pytest.mark.parametrize(
    "error",
    [
        ConfigError("hartbeat is no key"),
        caused(errno.EIO, "/journal"),  # what is read back may never have been stored
        caused(errno.EACCES),  # of a port
        ssl.SSLError(errno.ESTALE, "the key does not fit"),
        ZeroDivisionError(),
    ],
)
def test_what_needs_a_person_ends_a_start_at_once(error):
    assert missing(error) is None


def test_a_service_of_systemd_waits_for_longer_as_it_would_stay_down():
    service = {"INVOCATION_ID": "1"}
    assert start_wait_s(1, service) == SERVICE_WAIT_S
    assert start_wait_s(1, {}) == start_wait_s(77, service) == START_WAIT_S


@pytest.mark.parametrize("mode", ["auto", "unicast", "multicast"])
async def test_a_start_waits_for_the_interface_of_a_stream_that_needs_one(mode):
    cluster = parse_cluster(cluster_file("here", ["127.0.0.1"] * 3, range(7000, 7011)))
    stream = replace(cluster.stream, mode=mode, interface="eth99")
    asked = look_up(replace(cluster, stream=stream))
    if mode != "multicast":
        await asked
        return
    with pytest.raises(AddressError, match="eth99"):
        await asked


def test_a_read_only_folder_names_the_setting_of_systemd():
    assert "ReadWritePaths" in missing(caused(errno.EROFS, "/mnt/journal")).otherwise
