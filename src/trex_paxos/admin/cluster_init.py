"""Creates a new cluster for ``trex init``, with a cluster file that documents every setting.

``trex_core.cluster`` defines the settings. A test checks that no setting is missing here and that
the defaults match.

A setting that has its default value is commented out in the file. Otherwise, a version of TRex that
does not know the setting would reject the file.
"""

from __future__ import annotations

import json
import os
import secrets
import tempfile
import textwrap
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from trex_paxos.admin.authority import (
    AUTHORITY_FOLDER,
    Authority,
    make_authority,
    protect_keys,
)
from trex_paxos.admin.ignore_files import INIT_PREFIX, keep_from_git
from trex_paxos.admin.ports import PORTS_A_VOTER, PortBlock
from trex_paxos.core.addresses import is_ipv6, is_loopback, kept, why_no_host
from trex_paxos.core.cluster import (
    AUTO,
    ClusterConfig,
    ConfigError,
    JournalConfig,
    ListenersConfig,
    StreamConfig,
    TimingConfig,
    VoterEntry,
    parse_cluster,
)
from trex_paxos.core.credentials import FOLDER
from trex_paxos.runtime.system.durable import make_folder, move_whole, write_whole
from trex_paxos.runtime.system.files import advising, reason_of
from trex_paxos.voters.config import LIFE_FILE, voter_paths
from trex_paxos.voters.recovery.restore import Life, format_files

BASE_PORT: Final = 7400
"""Default first port of a cluster that is not entirely on this machine."""
STREAM_PORTS: Final = 2
VOTER_COUNTS: Final = (1, 3, 5, 7)
"""Allowed numbers of voters in a new cluster. An even number tolerates no more failures than the
next lower odd number.
"""

KNOBS: Final = {
    "stream": {
        "interface": "network interface of each machine: 0.0.0.0 (the kernel chooses), its "
        "address,\n# a network such as 10.0.0.0/24, a name such as eth1, or auto (the interface "
        "that leads\n# to the voters)",
        "ttl": "how far multicast goes; 0: stays on this machine, 1: on this network, more: routed",
        "repair_bytes_per_s_max": "maximum bytes per second that one voter multicasts as repairs",
        "burst_datagrams": "maximum datagrams sent without a pause, unless over 1024 slots wait",
        "mode": "how listeners get the stream: multicast, unicast (through TCP), or auto "
        "(multicast\n# where it arrives, else unicast)",
    },
    "timing": {
        "tick_ms": "length of a tick, in milliseconds; the times below are in ticks",
        "heartbeat_ticks": "ticks between two heartbeats of the leader",
        "election_ticks_min": "minimum time without a leader before an election, in ticks; at "
        "least 3 heartbeats",
        "election_ticks_max": "maximum time without a leader before an election, in ticks; each "
        "voter\n# picks a random time",
        "lease_drift_ms": "a client stops using its lease at least this many milliseconds early",
    },
    "journal": {
        "segment_bytes": "size of a journal segment, preallocated, in bytes (65536 at least)",
        "retain_bytes": "bytes of old segments to keep; what they hold is in snapshots too",
        "snapshot_slots": "slots between two snapshots, fewer while values are large; under full "
        "load a\n# voter with a large state writes only every fourth",
        "snapshots_kept": "number of snapshots to keep",
        "free_bytes_min": "a voter with fewer free bytes on its disk accepts no more writes",
    },
    "listeners": {
        "http": "HOST:PORT or unix:PATH where each trex-listener serves data, metrics and health",
        "health": "HOST:PORT where each trex-listener serves metrics and health, to everybody "
        "and\n# without TLS",
    },
}
VOTER_KNOBS: Final = {
    "id": "number of the voter",
    "host": "name or address at which other machines reach the voter",
    "peer_port": "for other voters, UDP and TCP",
    "client_port": "for clients, TCP",
    "archive_port": "for voters and listeners that download what they missed, TCP",
    "directory": "data of the voter, relative to this file",
    "journal_directory": 'a separate disk for the journal (default: "", inside directory)',
    "listen_host": "the address to listen on if it is not host: behind NAT or in a container, "
    '0.0.0.0 for all (default: "", as host)',
    "http": 'HOST:PORT where the voter serves metrics, health and its status (default: "", '
    "nowhere)",
    "health": "HOST:PORT where the voter serves metrics and health, to everybody and without TLS "
    '(default: "", nowhere)',
}
TABLES: Final[dict[str, type[msgspec.Struct]]] = {
    "stream": StreamConfig,
    "timing": TimingConfig,
    "journal": JournalConfig,
    "listeners": ListenersConfig,
}


def toml_value(value: object) -> str:
    """A string or a number as TOML text."""
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")


def _setting_lines(table: str, changed: Mapping[str, object]) -> list[str]:
    """The lines of one TOML table of a cluster file. The settings in ``changed`` get their values
    from there. All other settings are comments that show the default."""
    defaults = {field.name: field.default for field in msgspec.structs.fields(TABLES[table])}
    lines = []
    for setting, meaning in KNOBS[table].items():
        default = defaults[setting]
        shown = f'"{default}"' if isinstance(default, str) else str(default)
        lines.append(f"# {meaning} (default: {shown})")
        if setting in changed:
            lines.append(f"{setting} = {toml_value(changed[setting])}")
        else:
            lines.append(f"# {setting} = {shown}")
    return lines


def cluster_file(
    name: str,
    hosts: Sequence[str],
    ports: Sequence[int],
    *,
    mode: str | None = None,
    data: Path = Path(),
    listen_host: str = "",
    timing: Mapping[str, object] = frozendict(),
    journal: Mapping[str, object] = frozendict(),
) -> str:
    """The text of a cluster file with one voter on each of ``hosts``. ``ports`` has three ports for
    each voter, then two for the stream. ``mode`` is the stream mode (None: written only as a
    comment). Each voter gets a folder in ``data``, and listens on ``listen_host`` if given.
    ``timing`` and ``journal`` hold the settings that differ from their defaults."""
    local = all(_is_loopback(host) for host in hosts)
    group = f"239.255.{secrets.randbelow(256)}.{1 + secrets.randbelow(254)}"
    stream: dict[str, object] = {} if local else {"interface": "0.0.0.0", "ttl": 1}
    if mode is not None:
        stream["mode"] = mode
    if not local and all(map(is_ipv6, hosts)):
        group = f"ff15::{0x8000 + secrets.randbelow(0x8000):x}:{1 + secrets.randbelow(0xFFFF):x}"
        stream["interface"] = AUTO  # otherwise the kernel would choose any interface
    stream |= {"group": group, "port": ports[len(hosts) * PORTS_A_VOTER]}
    voters = []
    for voter, host in enumerate(hosts, 1):
        peer, client, archive = ports[(voter - 1) * PORTS_A_VOTER :][:PORTS_A_VOTER]
        folder = str(data / f"voter-{voter}")
        voters.append(
            VoterEntry(voter, host, peer, client, archive, folder, listen_host=listen_host)
        )
    tables = {"stream": stream, "timing": timing, "journal": journal, "listeners": {}}
    return _file(name, secrets.token_hex(16), tables, voters)


def file_of(config: ClusterConfig) -> str:
    """The text of the cluster file that holds ``config``."""
    tables = {
        table: {
            field.name: value
            for field in msgspec.structs.fields(kind)
            if (value := getattr(getattr(config, table), field.name)) != field.default
        }
        for table, kind in TABLES.items()
    }
    return _file(config.name, config.cluster_id, tables, config.voters)


def check_settings(voter: VoterEntry) -> str:
    """The warning for a voter whose address in the log is not the one in the cluster file."""
    return (
        f"Voter {voter.id} was added or moved, and the cluster records only its address. Copy its "
        "directory, journal_directory, listen_host, http and health from the cluster file on "
        f"{voter.host}, or it may fail to start with these settings"
    )


def _file(
    name: str,
    cluster_id: str,
    tables: Mapping[str, Mapping[str, object]],
    voters: Iterable[VoterEntry],
) -> str:
    stream, listeners = tables["stream"], tables["listeners"]
    unused = ["# To use these settings, remove the # before [listeners] too.", "# [listeners]"]
    lines = [
        "# The cluster file. Copy it unchanged to the machine of every voter, listener and client.",
        "# Settings in comments show their default. Unknown settings are refused.",
        "",
        "# display name of this cluster",
        f"name = {toml_value(name)}",
        "# never change it: every message and every journal contains it (32 hexadecimal digits)",
        f'cluster_id = "{cluster_id}"',
        "",
        "# Voters multicast every change here. Listeners ask for repairs on the next port. Where",
        "# multicast does not arrive, listeners get the same through TCP.",
        "[stream]",
        f"group = {toml_value(stream['group'])}",
        f"port = {stream['port']}",
        *_setting_lines("stream", stream),
        "",
        "[timing]",
        *_setting_lines("timing", tables["timing"]),
        "",
        "[journal]",
        *_setting_lines("journal", tables["journal"]),
        "",
        *(["[listeners]"] if listeners else unused),
        *_setting_lines("listeners", listeners),
        "",
        "# The voters.",
        *(
            line
            for name, meaning in VOTER_KNOBS.items()
            for line in textwrap.wrap(
                f"{name}: {meaning}", 96, initial_indent="# ", subsequent_indent="#   "
            )
        ),
    ]
    for voter in voters:
        values = msgspec.structs.asdict(voter).items()
        written = (
            f"{'# ' if value == '' else ''}{key} = {toml_value(value)}" for key, value in values
        )
        lines += ["[[voters]]", *written, ""]
    return "\n".join(lines[:-1]) + "\n"


def _is_loopback(host: str) -> bool:
    return host == "localhost" or is_loopback(host)


def init_cluster(
    directory: Path,
    voters: int,
    hosts: Sequence[str],
    base_port: int | None,
    name: str,
    life: Callable[[ClusterConfig], Iterable[bytes]] | None = None,
    mode: str | None = None,
    *,
    data: Path | None = None,
    listen_host: str = "",
) -> tuple[Path, ClusterConfig]:
    """Write ``directory/cluster.toml``, and in the same directory the cluster's authority and the
    credentials of all holders. Returns the path and the content of the cluster file.

    ``hosts`` is empty (all voters on 127.0.0.1), one host for all voters, or one for each. Ports
    count up from ``base_port``. Without ``base_port``, free ports are chosen if all hosts are
    loopback addresses, and otherwise ports count up from BASE_PORT. ``life`` encodes the initial
    data of the cluster, which is written to LIFE_FILE. ``mode``, ``data`` and ``listen_host`` are
    as in :func:`cluster_file`. Never overwrites anything. Raises :class:`ConfigError` for a bad
    argument, and if a file exists or cannot be written.
    """
    if voters not in VOTER_COUNTS:
        raise ConfigError(f"--voters must be 1, 3, 5 or 7, not {voters}")
    if len(hosts) not in (0, 1, voters):
        raise ConfigError(
            f"--host is given {len(hosts)} times. Give it once, or once for each of the {voters} "
            "voters"
        )
    hosts = [kept(host) for host in hosts]
    for host in hosts:
        if why := why_no_host(host):
            raise ConfigError(f"--host {host!r} {why}")
    if data is not None and not data.is_absolute():
        raise ConfigError(
            f"--data-dir {data} is a relative path. Pass the directory's absolute path on the "
            "voters' machines, such as /var/lib/trex"
        )
    places = list(hosts) * (voters if len(hosts) == 1 else 1) or ["127.0.0.1"] * voters
    needed = voters * PORTS_A_VOTER + STREAM_PORTS
    if base_port is None and all(_is_loopback(host) for host in places):
        block = PortBlock()
        ports: Sequence[int] = block.ports[:needed]
        block.close()
    else:
        first = BASE_PORT if base_port is None else base_port
        if first + needed > 1 << 16:
            raise ConfigError(
                f"--base-port {first} is too high: the cluster needs {needed} ports, and the last "
                "port is 65535"
            )
        ports = range(first, first + needed)
    text = cluster_file(
        name, places, ports, mode=mode, data=data or Path(), listen_host=listen_host
    )
    return write_cluster(directory, text, life)


def write_cluster(
    directory: Path,
    text: str,
    life: Callable[[ClusterConfig], Iterable[bytes]] | None,
    issue: Callable[[Authority], None] = lambda _: None,
) -> tuple[Path, ClusterConfig]:
    """Like :func:`init_cluster`, but with ``text`` as the cluster file. ``issue`` is called with
    the new authority, and may issue more credentials.
    """
    path = directory / "cluster.toml"
    config = parse_cluster(text, str(path))
    made = [directory / AUTHORITY_FOLDER, directory / FOLDER, path]
    if life is not None:
        made.insert(0, directory / LIFE_FILE)
    for each in made:
        if os.path.lexists(each):
            raise ConfigError(f"{each} exists and is not overwritten. Choose another folder")
    try:
        make_folder(directory)
        # All or nothing: after a failure it is safe to run the command again.
        with tempfile.TemporaryDirectory(prefix=INIT_PREFIX, dir=directory) as draft:
            issue(make_authority(Path(draft), config))
            (Path(draft) / path.name).write_text(text, encoding="utf-8")
            if life is not None:
                write_whole(Path(draft) / LIFE_FILE, life(config))
            for each in made:
                move_whole(Path(draft) / each.name, each)
        keep_from_git(directory, (AUTHORITY_FOLDER, FOLDER))
        protect_keys(directory)
    except OSError as error:
        raise ConfigError(f"Cannot write {directory}: {reason_of(error, directory)}") from error
    return path, config


def format_voters(path: Path, config: ClusterConfig, life: Life | None = None) -> None:
    """Format the journal of every voter on this machine, empty or with the initial data ``life``
    (restored from a backup). Raises ``JournalError``, ``OSError``."""
    for voter in config.voter_ids:
        paths = voter_paths(config, voter, path.parent)
        with advising(paths.directory, paths.journal):
            format_files(paths, config.cluster_id_bytes, voter, life)
