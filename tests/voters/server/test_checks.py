"""The checks that a voter runs once a second, without a running voter."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.core.test_dormancy import LOW, changed, seats
from trex_paxos.core.access import REVOKED_KEY, revoked_text
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.paxos.state import Config, DiskRoom, first_state
from trex_paxos.core.recovery import recovery_eras
from trex_paxos.core.wire.messages import Era, Eras, Genesis
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.output.logs import event_of, fields_of
from trex_paxos.voters.server.checks import CredentialCheck, DiskCheck, RevocationCheck, SeatCheck

STATE = first_state(bytes(16))


def test_the_disk_check_reports_changes_only():
    check, full = DiskCheck(1, 100), replace(STATE, has_room=False)
    assert [check.run(STATE, free) for free in (100, 99)] == [None, DiskRoom(False)]
    assert [check.run(full, free) for free in (99, 100)] == [None, DiskRoom(True)]


def test_unusable_credential_files_are_logged_and_raise_nothing(caplog):
    def refresh():
        raise ConfigError("half written")

    credentials = Credentials.__new__(Credentials)
    credentials.refresh = refresh
    CredentialCheck(1, credentials, None).reload()
    (record,) = caplog.records
    assert event_of(record) == "voter.credentials.refused"
    assert fields_of(record)["why"] == "half written"


def test_a_revocation_is_passed_on_once_and_outlasts_an_unreadable_list(caplog):
    serial, passed, machine = "ab12", [], MetadataMachine()
    credentials = SimpleNamespace(holder=SimpleNamespace(serial=serial))
    check = RevocationCheck(1, credentials, [SimpleNamespace(revoke=passed.append)])
    check.run(machine)
    assert not passed and not check.is_revoked
    for slot, text in enumerate((revoked_text(frozenset({serial})), "7"), 1):
        machine.apply(slot, encode_command(ConfigPut(REVOKED_KEY, text)))
        check.run(machine)
        check.run(machine)
        assert passed == [{serial}] and check.is_revoked
    errors = [event_of(record) for record in caplog.records if record.levelname == "ERROR"]
    assert errors == ["voter.certificate.revoked", "voter.revocation.unreadable"]


def eras_of(*voters):
    return Eras(Era(1, 1, 0, seats(*voters)))


DORMANT = recovery_eras(LOW, 100, *seats(2))


@pytest.mark.parametrize(
    ("had_seat", "eras", "advice"),
    [
        (True, eras_of(1, 2), "Another disk now votes as voter 1. Stop this process"),
        (
            True,
            eras_of(2),
            "was removed and does not vote. Stop it, or add it back: trex voters add a:7",
        ),
        (False, eras_of(1, 2), "does not vote yet. Next: trex voters replace 1"),
        (False, eras_of(2), "does not vote yet. Next: trex voters add a:7"),
        (True, DORMANT, "has copied a dormant recovery. `trex voters add` puts that to use"),
        (True, changed(DORMANT, 2, 3), "and does not vote yet. Next: trex voters add a:7"),
    ],
)
def test_a_voter_without_a_seat_logs_once_what_to_do(caplog, had_seat, eras, advice):
    dismissed = []
    state = replace(
        STATE,
        genesis=Genesis((1,), (5 if had_seat else 6,)),
        eras=eras,
    )
    book = SimpleNamespace(mine=False, me=SimpleNamespace(host="a", client_port=7))
    clients = SimpleNamespace(connections=[SimpleNamespace(dismiss=dismissed.append)])
    check = SeatCheck(Config(voter=1, voters=(1,), incarnation=5, boot=1), state, book, clients)
    check.run(state)
    check.run(state)
    (record,) = caplog.records
    assert fields_of(record)["why"].endswith(advice)
    assert dismissed == (["no_seat"] if had_seat else [])
