"""The certificate authority: what it refuses to overwrite, and the state after a failed command."""

from __future__ import annotations

import datetime as dt
import itertools
import shlex
import ssl
import time
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.helpers.command import Ran, trex
from trex_paxos.admin import authority as authority_module
from trex_paxos.admin import cluster_init
from trex_paxos.admin.authority import (
    AUTHORITY_FOLDER,
    Authority,
    make_authority,
    read_authority,
    read_holders,
    serials_of,
)
from trex_paxos.admin.cluster_init import cluster_file, init_cluster
from trex_paxos.core.access import Grant, Holder, Role, holder_of
from trex_paxos.core.cluster import ConfigError, parse_cluster
from trex_paxos.core.credentials import (
    AUTHORITY_FILE,
    CERTIFICATE_FILE,
    FOLDER,
    KEYS_FILE,
    parse_keys,
)
from trex_paxos.core.monitoring.certificates import lifetime_days
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.runtime.identity.credentials import Credentials, other_end

CLUSTER = parse_cluster(cluster_file("own", ["127.0.0.1"] * 3, range(7100, 7111)))
ID = CLUSTER.cluster_id_bytes


@pytest.fixture
def made(tmp_path: Path) -> Authority:
    return make_authority(tmp_path, CLUSTER)


def epochs(folder: Path) -> tuple[int, ...]:
    """Of the stream key's ring in ``folder``; the first one seals."""
    ring = parse_keys((folder / KEYS_FILE).read_text()).stream
    assert ring is not None
    return tuple(key.epoch for key in ring.keys)


def everywhere(base: Path) -> list[tuple[int, ...]]:
    """The same, of all that hold it, without repetition."""
    folders = [base / AUTHORITY_FOLDER, *(base / FOLDER).iterdir()]
    return sorted({epochs(folder) for folder in folders})


def contents(base: Path) -> dict[str, bytes]:
    return {
        str(path.relative_to(base)): path.read_bytes() for path in base.rglob("*") if path.is_file()
    }


def rotate(base: Path) -> str:
    return read_authority(base, CLUSTER).rotate(base, voter=True, stream=True)


# --- rotation -------------------------------------------------------------------------------


@pytest.mark.usefixtures("made")
def test_three_steps_change_the_key_everywhere(tmp_path):
    for step, now in enumerate(((1, 2), (2, 1), (2,)), 1):
        assert f"stream key: step {step} of 3" in rotate(tmp_path)
        assert everywhere(tmp_path) == [now]


@pytest.mark.usefixtures("made")
def test_a_step_that_is_refused_changes_nothing(tmp_path):
    broken = tmp_path / FOLDER / "broken" / CERTIFICATE_FILE
    broken.parent.mkdir()
    broken.write_text("junk")
    before = contents(tmp_path)
    with pytest.raises(ConfigError, match=r"broken/node\.pem: .*\. Move it away, or issue it"):
        rotate(tmp_path)
    broken.unlink()
    broken.parent.rmdir()
    keys = tmp_path / FOLDER / "voter-3" / KEYS_FILE
    held = keys.read_bytes()
    keys.unlink()
    with pytest.raises(ConfigError, match="does not hold the key that voter 3 signs with"):
        rotate(tmp_path)
    keys.write_bytes(held)
    assert {name: before[name] for name in contents(tmp_path)} == contents(tmp_path)
    assert "step 1 of 3" in rotate(tmp_path)


@pytest.mark.parametrize("done", [0, 1, 2])
@pytest.mark.usefixtures("made")
def test_a_step_that_was_cut_off_is_not_skipped(done, tmp_path, monkeypatch):
    """The disk fails at the third folder, in each of the steps."""
    for _ in range(done):
        rotate(tmp_path)
    before = everywhere(tmp_path)
    write, writes = authority_module._write_private, []

    def failing(path: Path, text: str | bytes) -> None:
        writes.append(path)
        if len(writes) == 3:
            raise OSError(5, "Input/output error")
        write(path, text)

    with monkeypatch.context() as patch:
        patch.setattr(authority_module, "_write_private", failing)
        with pytest.raises(OSError, match="Input/output"):
            rotate(tmp_path)
    assert len(everywhere(tmp_path)) == 2, "some have the next step"
    assert "no step was taken" in rotate(tmp_path)
    assert everywhere(tmp_path) == before
    assert f"step {done + 1} of 3" in rotate(tmp_path)
    assert len(everywhere(tmp_path)) == 1


@pytest.mark.usefixtures("made")
def test_a_folder_that_lags_is_brought_along_before_the_next_step(tmp_path):
    keys = tmp_path / FOLDER / "listener" / KEYS_FILE
    old = keys.read_text()
    rotate(tmp_path)
    keys.write_text(old)
    assert "It has them now" in rotate(tmp_path)
    assert everywhere(tmp_path) == [(1, 2)]
    assert "step 2 of 3" in rotate(tmp_path)


# --- issuing --------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "role", "folder", "says"),
    [
        ("voter-2", "reader", "voter-2", "'voter-2' is reserved for the role voter"),
        ("voter-9", "admin", "voter-9", "'voter-9' is reserved for the role voter"),
        ("admin", "writer", "admin", "'admin' is reserved for the role admin"),
        ("listener", "admin", "elsewhere", "'listener' is reserved for the role listener"),
        ("ann", "reader", "voter-2", r"holds the credentials of 'voter-2' \(voter\)\. Choose"),
        ("ann", "reader", "admin", r"holds the credentials of 'admin' \(admin\)\. Choose"),
        ("voter-3", "voter", "voter-2", "does not hold the key that voter 3 signs with"),
    ],
)
def test_what_is_another_roles_is_not_written_over(made, tmp_path, name, role: Role, folder, says):
    before = contents(tmp_path)
    with pytest.raises(ConfigError, match=says):
        made.issue(Grant(name, role), tmp_path / FOLDER / folder)
    assert contents(tmp_path) == before


@pytest.mark.parametrize("harm", ["", "damaged keys"])
def test_a_key_to_sign_with_outlives_its_certificate(made, tmp_path, harm):
    place = tmp_path / FOLDER / "voter-2"
    (place / CERTIFICATE_FILE).write_text("junk")
    with (place / KEYS_FILE).open("a") as file:
        file.write(harm)
    with pytest.raises(ConfigError, match="holds the only copy of the key that a voter signs with"):
        made.issue(Grant("ann", "reader"), place)
    if not harm:
        held = parse_keys((place / KEYS_FILE).read_text()).signing
        made.issue(Grant("voter-2", "voter"), place)
        assert parse_keys((place / KEYS_FILE).read_text()).signing == held


def test_the_same_role_is_issued_anew_and_damage_repaired(made, tmp_path):
    place = tmp_path / FOLDER / "ann"
    for _ in range(2):
        made.issue(Grant("ann", "reader"), place)
        assert holder_of((place / CERTIFICATE_FILE).read_bytes(), ID).grant.name == "ann"
        (place / CERTIFICATE_FILE).write_text("junk")
        (place / KEYS_FILE).write_text("junk")


def test_a_limited_writer_is_not_issued_anew_without_its_limits(made, tmp_path):
    """To forget --prefix at a renewal would let it change everything."""
    place = tmp_path / FOLDER / "billing"
    made.issue(Grant("billing", "writer", ("app/", "b/")), place)
    before = contents(tmp_path)
    with pytest.raises(ConfigError, match=r"'billing', limited to 'app/', 'b/'\. Give the same"):
        made.issue(Grant("billing", "writer"), place)
    assert contents(tmp_path) == before
    made.issue(Grant("billing", "writer", ("app/",)), place)
    assert holder_of((place / CERTIFICATE_FILE).read_bytes(), ID).grant.prefixes == ("app/",)


@pytest.mark.usefixtures("made")
def test_the_voters_certificates_do_not_end_all_at_once(tmp_path):
    ends = [
        holder_of((tmp_path / FOLDER / f"voter-{voter}" / CERTIFICATE_FILE).read_bytes(), ID)
        for voter in (1, 2, 3)
    ]
    apart = [
        (before.not_after_s - after.not_after_s) / 86400
        for before, after in itertools.pairwise(ends)
    ]
    assert all(6 < days < 9 for days in apart)


def test_a_name_of_many_bytes_is_cut_in_the_subject_and_whole_in_the_grant(made, tmp_path):
    """A common name has 64 bytes, and these are 100 characters of three each."""
    name = "語" * 80
    assert made.issue(Grant(name, "reader"), tmp_path / "long").grant.name == name
    with pytest.raises(ConfigError, match="longer than 255 bytes"):
        made.issue(Grant("語" * 100, "reader"), tmp_path / FOLDER / ("語" * 100))
    make_authority(tmp_path / "other", replace(CLUSTER, name="語" * 100))


# --- renewing -------------------------------------------------------------------------------


def held(base: Path) -> dict[str, Holder]:
    return {path.parent.name: holder for path, holder in read_holders(base, ID)}


def test_all_are_renewed_but_those_revoked(made, tmp_path):
    made.issue(Grant("billing", "writer", ("app/",)), tmp_path / FOLDER / "billing")
    stolen = made.issue(Grant("stolen", "reader"), tmp_path / FOLDER / "stolen")
    made.save_revoked(frozenset({stolen.serial}))
    before, secrets = held(tmp_path), epochs(tmp_path / FOLDER / "voter-1")
    renewed = read_authority(tmp_path, CLUSTER).renew(tmp_path, (), None)
    assert {folder.name for folder, _ in renewed} == before.keys() - {"stolen"}
    after = held(tmp_path)
    assert after["stolen"] == before["stolen"]
    assert after["billing"].grant == before["billing"].grant
    assert all(after[name].serial != before[name].serial for name in after if name != "stolen")
    assert epochs(tmp_path / FOLDER / "voter-1") == secrets
    [(folder, _)] = made.renew(tmp_path, ["stolen"], 7)
    assert folder.name == "stolen", "named, it is renewed: so a stolen one is replaced"
    with pytest.raises(ConfigError, match="there is no folder 'nobody'"):
        made.renew(tmp_path, ["nobody", "admin"], None)


def test_a_certificate_that_was_issued_elsewhere_is_renewed_by_the_advised_command(tmp_path):
    assert Ran("init", str(tmp_path / "cluster"), "--voters", "1").code == 0
    config = ("--config", str(tmp_path / "cluster" / "cluster.toml"))
    rights = ("--role", "writer", "--prefix", "mail/")
    assert Ran(*config, "cert", "issue", *rights, "--out", str(tmp_path / "app"), "a b").code == 0
    refused, skipped = Ran(*config, "cert", "renew", "a b"), Ran(*config, "cert", "renew", "--all")
    assert refused.code != 0 and skipped.code == 0
    command = "cert issue --role writer --prefix mail/ --read-prefix mail/ 'a b'"
    assert f"`trex {command}`" in refused.err and f"`trex {command}`" in skipped.err
    assert Ran(*config, *shlex.split(command)).code == 0
    assert "Not renewed" not in Ran(*config, "cert", "renew", "--all").err


def test_renewal_keeps_the_lifetime(tmp_path):
    assert Ran("init", str(tmp_path), "--voters", "3").code == 0
    cert = ("--config", str(tmp_path / "cluster.toml"), "cert")

    def renew(*words):
        err = Ran(*cert, "renew", *words).err
        held = read_holders(tmp_path, read_cluster(cert[1])[0].cluster_id_bytes)
        days = {holder.grant.name: lifetime_days(holder) for _, holder in held}
        return [days[name] for name in ("long", "visitor", "admin", "voter-2", "voter-3")], err

    for words in ("long --days 1825", "visitor --days 7", f"far --days 900 --out {tmp_path}/far"):
        assert Ran(*cert, "issue", "--role", "reader", *words.split()).code == 0
    days, err = renew("--all")
    assert days == [1825, 7, 365, 358, 350]
    assert "short lifetime: visitor (7 days). " in err and "reader far --days 900`" in err
    days, err = renew("long", "admin", "--days", "400")
    assert days == [400, 7, 400, 358, 350] and "short lifetime" not in err


def test_expired_names_without_a_folder_take_one_line(tmp_path, monkeypatch):
    assert Ran("init", str(tmp_path), "--voters", "1").code == 0
    renew = ("--config", str(tmp_path / "cluster.toml"), "cert", "renew")
    authority = read_authority(tmp_path, read_cluster(renew[1])[0])
    earlier = SimpleNamespace(now=lambda zone: dt.datetime.now(zone) - dt.timedelta(days=9))
    with monkeypatch.context() as patched:
        patched.setattr(authority_module, "dt", SimpleNamespace(**vars(dt) | {"datetime": earlier}))
        for days in (1, 3, 2, 20):
            authority.issue(Grant(f"m{days}", "reader"), tmp_path / f"m{days}", days)
    err = Ran(*renew, "--all").err
    assert err.count("Not renewed") == 2 and "reader m20 --days 20`" in err
    assert "3 expired certificates, most recently 'm3'" in err
    assert "reader m1 --days 1`" in Ran(*renew, "m1").err


def test_the_authority_is_renewed_before_it_would_cut_a_certificate_short(
    made, tmp_path, monkeypatch
):
    """Nine and a half years on, nodes of the old and of the new certificate trust each other."""
    old = Credentials(tmp_path / FOLDER / "voter-1", ID)
    first = (tmp_path / AUTHORITY_FOLDER / AUTHORITY_FILE).read_bytes()
    later = SimpleNamespace(now=lambda zone: dt.datetime.now(zone) + dt.timedelta(days=3467))
    with monkeypatch.context() as patched:
        patched.setattr(authority_module, "dt", SimpleNamespace(**vars(dt) | {"datetime": later}))
        ends = made.issue(Grant("late", "admin"), tmp_path / "late").not_after_s
    assert ends > time.time() + (3467 + 364) * 86400
    assert (tmp_path / AUTHORITY_FOLDER / AUTHORITY_FILE).read_bytes() != first
    made.issue(Grant("now", "admin"), tmp_path / "now")
    (tmp_path / "now" / AUTHORITY_FILE).write_bytes(first)  # signed by the same key
    new = Credentials(tmp_path / "now", ID)
    for server, client in ((old, new), (new, old)):
        assert other_end(connected(server, client), server).grant.name == client.grant.name


def connected(server: Credentials, client: Credentials) -> ssl.SSLObject:
    """The server's end of a TLS connection in memory."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = (
        client.client.wrap_bio(back, there),
        server.server.wrap_bio(there, back, server_side=True),
    )
    for end in ends * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return ends[1]


# --- whose serials --------------------------------------------------------------------------


def test_all_that_were_ever_issued_to_a_name_are_known(made, tmp_path):
    place = tmp_path / FOLDER / "abba"
    issued = {made.issue(Grant("abba", "writer"), place).serial for _ in range(3)}
    issued.add(made.issue(Grant("abba", "writer"), tmp_path / "elsewhere").serial)
    made.issue(Grant("other", "writer"), tmp_path / FOLDER / "other")
    assert len(issued) == 4
    assert serials_of(tmp_path, "abba", ID) == issued
    one = min(issued)
    for text in (one, one.upper(), "0" + one):
        assert serials_of(tmp_path, text, ID) == {one}
    assert len(serials_of(tmp_path, "admin", ID)) == 1


@pytest.mark.parametrize("unreadable", ["authority/issued", FOLDER])
def test_a_revocation_does_not_skip_a_directory_that_cannot_be_read(tmp_path, unreadable):
    assert Ran("init", str(tmp_path), "--voters", "1").code == 0
    (tmp_path / unreadable).rename(tmp_path / "aside")
    (tmp_path / unreadable).symlink_to(tmp_path / unreadable)  # a loop fails even for root
    ran = trex("cert", "revoke", "listener", "--config", str(tmp_path / "cluster.toml"))
    assert ran.returncode == 3 and f"I/O error at {tmp_path / unreadable}: " in ran.stderr


@pytest.mark.usefixtures("made")
def test_a_name_of_hexadecimal_digits_is_no_serial(tmp_path):
    for text in ("abba", "0", "", "f" * 31, "f" * 41, "g" * 40):
        assert serials_of(tmp_path, text, ID) == set()
    for text in ("f" * 32, "7" * 40, "0" * 8 + "7" * 32):
        assert serials_of(tmp_path, text, ID) == {text.lstrip("0")}


# --- a new cluster --------------------------------------------------------------------------


def test_an_init_that_failed_can_be_given_again(tmp_path, monkeypatch):
    place = tmp_path / "new"

    def failing(base: Path, cluster: object) -> None:
        make_authority(base, cluster)
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(cluster_init, "make_authority", failing)
        with pytest.raises(ConfigError, match=r"Cannot write .*new: No space left on device"):
            init_cluster(place, 3, [], None, "again")
    assert list(place.iterdir()) == []
    path, config = init_cluster(place, 3, [], None, "again")
    names = sorted(each.name for each in place.iterdir())
    assert names == [".dockerignore", ".gitignore", AUTHORITY_FOLDER, path.name, FOLDER]
    assert read_authority(place, config).keys.public.keys() == {1, 2, 3}


@pytest.mark.parametrize("there", [AUTHORITY_FOLDER, FOLDER, "cluster.toml"])
def test_an_init_overwrites_nothing(there, tmp_path):
    (tmp_path / there).mkdir()
    with pytest.raises(ConfigError, match=f"{there} exists and is not overwritten"):
        init_cluster(tmp_path, 1, [], None, "twice")
    assert [each.name for each in tmp_path.iterdir()] == [there]


# --- limits on reading, and writers that follow ----------------------------------------------


def test_a_writer_that_follows_has_the_stream_key_through_renewal_and_rotation(made, tmp_path):
    grants = (
        Grant("node", "writer", ("cache/",), follows=True),
        Grant("billing", "writer", ("billing/",), ("shared/",)),
    )
    for grant in grants:
        made.issue(grant, tmp_path / FOLDER / grant.name, for_etcd=True)
    renewed = made.renew(tmp_path, [grant.name for grant in grants], None)
    assert {holder.grant for _, holder in renewed} == set(grants)
    rotate(tmp_path)
    node, billing = (Credentials(tmp_path / FOLDER / grant.name, ID).keys for grant in grants)
    assert epochs(tmp_path / FOLDER / "node") == (1, 2)
    assert (node.voter, billing.voter, billing.stream) == (None, None, None)


@pytest.mark.parametrize("follows", [False, True])
def test_issuing_again_does_not_drop_a_limit_on_reading(made, tmp_path, follows):
    place = tmp_path / FOLDER / "billing"
    made.issue(Grant("billing", "writer", ("billing/",), ("shared/",)), place)
    before = contents(tmp_path)
    with pytest.raises(ConfigError, match="Give the same --read-prefix again"):
        made.issue(Grant("billing", "writer", ("billing/",), follows=follows), place)
    assert contents(tmp_path) == before


def test_a_running_process_takes_a_new_limit_and_gives_up_the_stream_key(made, tmp_path):
    place = tmp_path / FOLDER / "node"
    made.issue(Grant("node", "writer", ("cache/",), follows=True), place)
    held = Credentials(place, ID)
    limited = made.issue(Grant("node", "writer", ("cache/",), ("cache/",)), place)
    assert held.refresh(same_name=True)
    assert (held.holder, held.keys.stream) == (limited, None)
