"""Every way to read or write against every role and limit, with real processes.

The table is written from docs/security.md. There are three zones of keys, members, locks and
leases: ``app/``, ``shared/`` and ``other/``. A cell has one sign for each:

    a s o   allowed: the answer shows the zone, or the write has changed something
    ~       cut: it is answered as if the zone were empty
    .       refused: nothing has changed, and a name that does not exist gets the same refusal
    -       not tried: a revoked certificate decrypts multicast until the stream key is rotated

No answer or refusal may have a name or value of a zone that the certificate may not read. At a
voter and over HTTP every transaction is a write. ``ways.py`` has the request of each row.
"""

from __future__ import annotations

import tempfile
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import pytest

from tests.add_ons.etcd.processes import event, start
from tests.e2e.harness import config_of
from tests.e2e.security import ways
from tests.e2e.security.ways import Caller, Target, answer_of
from tests.e2e.security.zones import Zones
from tests.helpers import company
from tests.helpers.command import trex_user
from tests.helpers.waiting import until
from trex_paxos import connect_service_blocking
from trex_paxos.admin.ports import PortBlock
from trex_paxos.core.access import Grant, uri_of
from trex_paxos.core.metadata.commands import GRANTED, LEASE_TTL_MS_MAX, ClaimPut
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters import do

GRANTS = {
    "reader": Grant("a-reader", "reader"),
    "writer": Grant("a-writer", "writer"),
    "listener": Grant("a-listener", "listener"),
    "admin": Grant("an-admin", "admin"),
    "voter": Grant("voter-1", "voter"),
    "prefix": Grant("prefix", "writer", ("app/",)),
    "follow": Grant("follow", "writer", ("app/",), follows=True),
    "read-prefix": Grant("read-prefix", "reader", read_prefixes=("shared/",)),
    "both": Grant("both", "writer", ("app/",), ("shared/",)),
    "revoked": Grant("gone", "admin"),
}
AT_PORTS = {
    "password": "both",
    "password and stranger": "prefix",
    "common name": "read-prefix",
    "stranger": "revoked",
    "forged": "revoked",
    "nobody": "revoked",
}
"""Callers that only a listener's ports know, each with the column that holds for it there. A
stranger has a certificate of --client-ca and is no user. A forged one claims to be an admin's."""
ZONES = ("app", "shared", "other")
HIDDEN = {"read-prefix": ("app", "other"), "both": ("other",), "revoked": ZONES}

TABLE = """
                      reader writer listener admin  voter  prefix follow read-prefix both  revoked
client get            aso    aso    aso      aso    aso    aso    aso    .s.         as.   ...
client member         aso    aso    aso      aso    aso    aso    aso    .s.         as.   ...
client wait           aso    aso    aso      aso    aso    aso    aso    .s.         as.   ...
client ring owner     aso    aso    aso      aso    aso    aso    aso    .s.         as.   ...
client list           aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
client members        aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
client locks          aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
client leases         aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
client watch http     aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
client watch etcd     aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
client compare        ...    aso    ...      aso    aso    aso    aso    ...         as.   ...
client txn get        ...    aso    ...      aso    aso    aso    aso    ...         as.   ...
client compare range  ...    aso    ...      aso    aso    aso    aso    ...         as.   ...
client txn list       ...    aso    ...      aso    aso    aso    aso    ...         as.   ...
client put            ...    aso    ...      aso    aso    a..    a..    ...         a..   ...
client txn            ...    aso    ...      aso    aso    a..    a..    ...         a..   ...
client lock           ...    aso    ...      aso    aso    a..    a..    ...         a..   ...
client revoke lease   ...    aso    ...      aso    aso    a..    a..    ...         a..   ...

cli get               aso    aso    aso      aso    aso    aso    aso    .s.         as.   ...
cli export            aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
cli members           aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
cli locks             aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
cli compare           ...    aso    ...      aso    aso    aso    aso    ...         as.   ...
cli delete            ...    aso    ...      aso    aso    a..    a..    ...         a..   ...
cli query             aso    aso    aso      aso    aso    ...    ...    ...         ...   ...
cli command           ...    aso    ...      aso    aso    ...    ...    ...         ...   ...

http get              aso    aso    aso      aso    aso    aso    aso    .s.         as.   ...
http member           aso    aso    aso      aso    aso    aso    aso    .s.         as.   ...
http ring members     aso    aso    aso      aso    aso    aso    aso    .s.         as.   ...
http ring pick        aso    aso    aso      aso    aso    aso    aso    .s.         as.   ...
http ring owner       aso    aso    aso      aso    aso    aso    aso    .s.         as.   ...
http list             aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
http members          aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
http targets          aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
http changes          aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
http compare          ...    aso    ...      aso    ...    aso    aso    ...         as.   ...
http txn get          ...    aso    ...      aso    ...    aso    aso    ...         as.   ...
http compare range    ...    aso    ...      aso    ...    aso    aso    ...         as.   ...
http txn list         ...    aso    ...      aso    ...    aso    aso    ...         as.   ...
http same idem. key   ...    aso    ...      aso    ...    aso    aso    ...         as.   ...
http If-None-Match    ...    aso    ...      aso    ...    a..    a..    ...         a..   ...
http If-Match         ...    aso    ...      aso    ...    a..    a..    ...         a..   ...
http put              ...    aso    ...      aso    ...    a..    a..    ...         a..   ...
http put member       ...    aso    ...      aso    ...    a..    a..    ...         a..   ...
http txn              ...    aso    ...      aso    ...    a..    a..    ...         a..   ...
http revoke lease     ...    aso    ...      aso    ...    a..    a..    ...         a..   ...
http query            aso    aso    aso      aso    aso    ...    ...    ...         ...   ...
http command          ...    aso    ...      aso    ...    ...    ...    ...         ...   ...

grpc get              aso    aso    aso      aso    aso    aso    aso    .s.         as.   ...
grpc watch            aso    aso    aso      aso    aso    aso    aso    .s.         as.   ...
grpc compare          aso    aso    aso      aso    aso    aso    aso    .s.         as.   ...
grpc compare range    aso    aso    aso      aso    aso    aso    aso    .s.         as.   ...
grpc range            aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
grpc txn range        aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
grpc count            aso    aso    aso      aso    aso    aso    aso    .s.         as.   ...
grpc leases           aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
grpc keys of lease    aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
grpc put              ...    aso    ...      aso    ...    a..    a..    ...         a..   ...
grpc txn              ...    aso    ...      aso    ...    a..    a..    ...         a..   ...
grpc revoke lease     ...    aso    ...      aso    ...    a..    a..    ...         a..   ...

json get              aso    aso    aso      aso    aso    aso    aso    .s.         as.   ...
json compare          aso    aso    aso      aso    aso    aso    aso    .s.         as.   ...
json range            aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
json keys of lease    aso    aso    aso      aso    aso    aso    aso    ~s~         as~   ...
json delete           ...    aso    ...      aso    ...    a..    a..    ...         a..   ...

sql                   aso    aso    aso      aso    aso    aso    aso    ...         ...   ...
stream                ...    ...    aso      aso    aso    ...    aso    ...         ...   -
log                   ...    ...    aso      aso    aso    ...    aso    ...         ...   ...
backup                ...    ...    ...      aso    ...    ...    ...    ...         ...   ...
"""


class Trial:
    """Fills in the cells. ``admin`` plants the data, and checks what has changed."""

    def __init__(self, admin, service) -> None:
        self._admin, self._service = admin, service
        for zone in ZONES:
            admin.rings.create(zone, prefix=f"{zone}/", tokens_per_weight=1)
        self._planted = [self._plant(zone, "named") for zone in ZONES]
        for zone, _, lease in self._planted:
            name = f"{zone}/planted-{zone}"
            admin.txn(then=[do.put(name, "", lease=lease), do.join(name, address="host:1")])
            admin.put(f"{zone}/permanent", f"planted-{zone}")  # an export skips leased keys
            admin.execute(ClaimPut("lock", name, lease))
        self._spare = {zone: self._plant(zone, "spare") for zone in ZONES}
        self._before = self._state()

    def _plant(self, zone: str, word: str) -> Target:
        name, secret = f"{zone}/{word}", f"planted-{zone}"
        rows = do.put(name, secret, lease=GRANTED), do.join(name, address=secret, lease=GRANTED)
        return Target(zone, name, self._admin.txn(then=[do.grant(LEASE_TTL_MS_MAX), *rows]).slot)

    def _state(self) -> list[object]:
        admin = self._admin
        rows = *admin.list(), *admin.members(), *admin.locks(), *admin.leases()
        return [*rows, self._service.touched()]

    def cell(self, row: str, column: str, caller: Caller) -> str:
        """The three signs."""

        def ask(way: ways.Way, target: Target) -> tuple[bool, str]:
            answered, text = answer_of(way, caller, target)
            leaked = [zone for zone in HIDDEN.get(column, ()) if f"planted-{zone}" in text]
            assert not leaked, f"{row}, {column}: {text}"
            if not answered and row in ways.NAMED_READS and GRANTS[column].read_prefixes:
                absent = target._replace(name=f"{target.zone}/never")
                same = False, text.replace(target.name, absent.name)
                assert answer_of(way, caller, absent) == same, f"{row}, {column}"
            return answered, text

        if row in ways.WRITES:
            return "".join(self._write(ask, ways.WRITES[row], zone) for zone in ZONES)
        if row in ways.WHOLE_READS:
            answers = [ask(ways.WHOLE_READS[row], self._planted[0])] * len(ZONES)
        else:
            way = (ways.NAMED_READS | ways.ZONE_READS)[row]
            answers = [ask(way, target) for target in self._planted]
        return "".join(
            "." if not answered else target.zone[0] if target.secret in text else "~"
            for target, (answered, text) in zip(self._planted, answers, strict=True)
        )

    def _write(self, ask, way: ways.Way, zone: str) -> str:
        """The sign of one write; "!" if its answer and its effect disagree."""
        target = self._spare[zone]
        answered, _ = ask(way, target)
        changed = self._state() != self._before
        if changed:
            if self._admin.lease_info(target.lease):
                self._admin.revoke(target.lease)
            self._spare[zone] = self._plant(zone, "spare")
            self._before = self._state()
        return "!" if answered != changed else zone[0] if answered else "."


@pytest.fixture
def callers():
    """A caller for each column, of a voter and of a listener with both ports on TLS."""
    with ExitStack() as stack:
        place = stack.enter_context(tempfile.TemporaryDirectory(prefix="trex-test-"))
        cluster = stack.enter_context(LocalCluster(Path(place), 1))
        ports = stack.enter_context(closing(PortBlock())).ports
        issue, own = cluster.authority.issue, cluster.credentials("etcd")
        issue(Grant("etcd", "writer"), own, for_etcd=True, hosts=["127.0.0.1"])
        for grant in GRANTS.values():
            issue(grant, cluster.credentials(grant.name), for_etcd=True)
        users, authority = Path(place, "users.json"), company.certificate(Path(place), "company")
        trex_user(users, "add ann --role writer --prefix app/ --read-prefix shared/", "first")
        trex_user(users, "add bob --role writer --prefix app/ --read-all", "second")
        trex_user(users, "add carol --role reader --read-prefix shared/")
        run = ("trex_paxos.voters", "run", "--id", "1", "--service", "zones:Zones")
        cluster.start("voter-1", *run, extra={"PYTHONPATH": str(Path(__file__).parent)})
        listener = start(
            cluster,
            *(f"--http=127.0.0.1:{ports[0]}", f"--http-certificate={own}", "--http-write"),
            *(f"--etcd=127.0.0.1:{ports[1]}", f"--etcd-certificate={own}"),
            *(f"--users={users}", f"--client-ca={authority.with_suffix('.crt')}"),
        )
        made = {key: Caller(stack, cluster, grant.name, ports) for key, grant in GRANTS.items()}
        claim = uri_of(GRANTS["admin"], config_of(cluster).cluster_id_bytes)
        foreign = partial(company.certificate, Path(place))
        stranger = foreign("stranger", "company")
        forged = foreign("ann", "company", f"subjectAltName=URI:{claim}")
        shown = "", stranger, foreign("carol", "company"), stranger, forged, ""
        for key, instead in zip(AT_PORTS, shown, strict=True):
            made[key] = Caller(stack, cluster, "a-reader", ports, instead)
        made["admin"].service = stack.enter_context(
            connect_service_blocking(Zones, cluster.config_path, deadline_s=ways.PATIENT_S)
        )
        made["admin"].trex("cert", "revoke", GRANTS["revoked"].name)
        for name in ("listener.http.ready", "listener.etcd.ready"):
            event(listener, name)
        until(made["admin"].ports_are_current)
        made["password"].log_in("ann", "first")
        made["password and stranger"].log_in("bob", "second")
        yield made


def _is_shut_out(caller: Caller) -> bool:
    """Whether the archive, which learns of a revocation within seconds, refuses ``caller``."""
    try:
        caller.log()
    except ConnectionRefusedError:  # it is still starting
        return False
    except ways.DeniedError:
        return True
    return False


def test_every_way_against_every_role_and_limit(callers):
    columns, *rows = (line.split() for line in TABLE.splitlines() if line)
    table = {" ".join(row[: -len(columns)]): row[-len(columns) :] for row in rows}
    assert columns == list(GRANTS)
    assert set(table) == {*ways.NAMED_READS, *ways.ZONE_READS, *ways.WHOLE_READS, *ways.WRITES}
    trial = Trial(callers["admin"].client, callers["admin"].service)
    until(callers["admin"].ports_are_current)
    until(lambda: _is_shut_out(callers["revoked"]))
    wrong = [
        f"{row}, {column}: {found} instead of {cell}"
        for row, cells in table.items()
        for column, cell in zip(columns, cells, strict=True)
        if cell != "-" and (found := trial.cell(row, column, callers[column])) != cell
    ]
    wrong += [
        f"{row}, {who}: {found} instead of {cell}"
        for row, cells in table.items()
        if row.startswith(("http", "grpc", "json", "sql"))
        for who, like in AT_PORTS.items()
        if (found := trial.cell(row, like, callers[who])) != (cell := cells[columns.index(like)])
    ]
    assert not wrong, "\n".join(wrong)
