"""The table of rights, continued: each way in which a right can end, against all that was open.

Each row has a caller of its own at a real listener. The columns are what it had before the end: a
connection, one that has resumed a TLS session, a session that it resumes only afterwards, and a
stream. They are at the HTTP port, and at the etcd port by JSON and by gRPC.

    y   it still writes, or gets the next change
    .   it is refused, or has ended
    -   not tried: a token of --http-token holds only at the HTTP port
"""

from __future__ import annotations

import re
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
from typer.testing import CliRunner

from tests.add_ons.etcd.processes import SOON_S, client, cluster, event, ports, start  # noqa: F401
from tests.e2e.harness import config_of
from tests.e2e.security.sites import COMPANY, TOKEN, Holder, Site
from tests.helpers.command import trex_user
from tests.helpers.company import Issued, replaced
from tests.helpers.waiting import until
from tests.runtime.test_authorities import as_mounted
from trex_paxos.cli.__main__ import app
from trex_paxos.core.access import REVOKED_KEY, Grant, revoked_text
from trex_paxos.runtime.http.users import read_users
from trex_paxos.runtime.identity.credentials import Credentials

pytestmark = pytest.mark.e2e
TABLE = """
                          http  json  grpc
nothing ends              yyyy  yyyy  yy
certificate expires       ....  ....  ..
intermediate expires      ....  ....  ..
authority expires         ....  ....  ..
certificate revoked       ....  ....  ..
user removed              ....  ....  ..
password changed          ....  ....  ..
token removed             ....  ----  --
authority renewed         yyyy  yyyy  yy
authority removed         ....  ....  ..
authorities emptied       ....  ....  ..
authorities damaged       ....  ....  ..
authorities deleted       ....  ....  ..
tokens exposed            ....  ----  --
users exposed             ....  ....  ..
users mounted singly      ....  ....  ..
"""


def expiring(site: Site, left_s: int = 3) -> dict[str, Holder]:
    """Callers whose rights have just expired. A slow machine gets more time to connect them."""
    root = Issued("short", left_s=left_s)
    site.trust(root)
    issued = {
        "authority expires": Issued("ann", root),
        "intermediate expires": Issued("ann", Issued("team", COMPANY, left_s)),
        "certificate expires": Issued("ann", COMPANY, left_s),
    }
    try:
        holders = {row: site.holder(each) for row, each in issued.items()}
    except TimeoutError:
        return expiring(site, 2 * left_s)
    until(lambda: time.time() > max(each.first_end_s for each in issued.values()))
    return holders


def endings(site: Site):
    """Yields each row, with a caller whose right has just ended in that way."""
    bystander = site.holder(Issued("ann", COMPANY))
    yield from expiring(site).items()

    folder = site.cluster.credentials("gone")
    site.cluster.authority.issue(Grant("gone", "writer"), folder, for_etcd=True)
    both = b"".join((folder / each).read_bytes() for each in ("node.pem", "node.key"))
    holder = site.holder(shown=replaced(folder / "both.pem", both))
    serial = Credentials(folder, config_of(site.cluster).cluster_id_bytes).holder.serial
    site.admin.put(REVOKED_KEY, revoked_text({serial}))
    bystander.signs(site.mark())  # now both ports have applied it
    yield "certificate revoked", holder

    holder = site.holder(Issued("bob", COMPANY))
    trex_user(site.users, "remove bob")
    yield "user removed", holder
    holder = site.holder(token=read_users(site.users)["carol"].password.token)
    trex_user(site.users, "add carol", "second")
    yield "password changed", holder
    holder = site.holder(token=f"Bearer {TOKEN.decode()}-2")
    replaced(site.tokens, TOKEN)
    yield "token removed", holder

    partner = Issued("partner")
    site.trust(partner)
    holder = site.holder(Issued("ann", partner))
    site.trust(Issued("partner", renews=partner))
    yield "authority renewed", holder
    site.trust()
    yield "authority removed", holder
    yield "nothing ends", bystander

    for row, damage in (
        ("authorities emptied", partial(site.bundle.write_bytes, b"")),
        ("authorities damaged", partial(site.bundle.write_bytes, COMPANY.pem + partner.pem[40:])),
        ("authorities deleted", site.bundle.unlink),
    ):
        holder = site.holder(Issued("ann", COMPANY))
        damage()
        yield row, holder
        until(lambda: site.health.get("/readyz").text.count("--client-ca") == 2)
        site.trust()
        site.wait_until_ready()

    holder = site.holder(token=f"Bearer {TOKEN.decode()}")
    site.tokens.chmod(0o644)
    yield "tokens exposed", holder
    until(lambda: "--http-token" in site.health.get("/readyz").text)
    site.tokens.chmod(0o600)
    holder = site.holder(Issued("ann", COMPANY))
    site.users.chmod(0o644)
    yield "users exposed", holder
    site.users.chmod(0o600)

    with site.users.open() as mounted:
        site.seen.unlink()
        site.seen.symlink_to(as_mounted(mounted))
        holder = site.holder(Issued("ann", COMPANY))
        trex_user(site.users, "remove ann")
        yield "users mounted singly", holder
    site.seen.unlink()
    site.seen.symlink_to(site.users)


@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="it needs Linux")
def test_every_end_of_a_right_against_all_that_is_open(cluster, ports):  # noqa: F811
    _, *rows = (line.split() for line in TABLE.splitlines() if line)
    with ExitStack() as stack:
        site = Site(stack, cluster, ports)
        found = {row: holder.signs(site.mark()) for row, holder in endings(site)}
        assert found == {" ".join(row[:-3]): "".join(row[-3:]) for row in rows}
        the_ports_own_certificate_expires(site)


def the_ports_own_certificate_expires(site: Site) -> None:
    """Readiness, metrics, the log and the doctor say so, until the file is replaced."""
    site.wait_until_ready()
    expired = Issued("server", COMPANY, -1)
    expired.write(site.own)
    until(lambda: site.health.get("/readyz").text.count("certificate that has expired") == 2)
    assert str(site.own) in event(site.listener, "port.certificate.invalid")["why"]
    lines = site.health.get("/metrics").text.splitlines()
    ends = [line.split()[1] for line in lines if re.match(r"trex_\w+_port_certificate_exp", line)]
    assert list(map(float, ends)) == [expired.until_s] * 2
    doctor = ["--config", str(site.cluster.config_path), "doctor", "--json"]
    until(lambda: "at its HTTP or etcd port" in CliRunner().invoke(app, doctor).output)
    Issued("server", COMPANY).write(site.own)
    site.wait_until_ready()
