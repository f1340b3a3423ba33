"""The way of a method's exception to its caller."""

import datetime as dt
import hashlib
import json
from dataclasses import dataclass

import pytest

from trex_paxos import BaseTrexError
from trex_paxos.core.levels import SERVICES_LEVEL
from trex_paxos.service import command
from trex_paxos.service.calls.outcomes import error_of, raised_of
from trex_paxos.service.definition.service import service_of
from trex_paxos.voters import CompactedError, ConfigError, Fenced, Rejected


class BankError(Exception):
    pass


class OverdrawnError(BankError):
    def __new__(cls, missing):
        return super().__new__(cls, missing)

    def __init__(self, missing):
        super().__init__(f"{missing} are missing")
        self.missing = missing


@dataclass(frozen=True)
class FrozenError(BankError):
    missing: int


@dataclass(frozen=True, slots=True)
class SlottedError(BankError):
    missing: int | None


class DiskError(OSError):
    pass


class TextError(BankError, UnicodeDecodeError):
    pass


class Bank:
    raises = (BankError, DiskError, ValueError)

    @command
    def nothing(self) -> None:
        pass


def travelled(error):
    return error_of(raised_of(error, service_of(Bank), level=SERVICES_LEVEL), service_of(Bank))


@pytest.mark.parametrize(
    "error",
    [
        OverdrawnError(5),
        FrozenError(5),
        SlottedError(5),
        SlottedError(None),
        DiskError(28, "full"),
        DiskError(28, "full", "file", None, "other"),
        TextError("utf-8", b"\xff", 0, 1, "bad"),
        json.JSONDecodeError("bad", "text", 1),
        ImportError("none", name="module"),
        type("TimeoutError", (BankError,), {})("not the built-in one"),
    ],
    ids=repr,
)
def test_an_exception_arrives_with_its_class_and_fields(error):
    def seen(each):
        fields = "args", "missing", "errno", "filename", "filename2", "reason", "pos", "name"
        return type(each), str(each), vars(each), [getattr(each, name, ...) for name in fields]

    assert seen(travelled(error)) == seen(error)


def test_a_subclass_that_is_not_loaded_arrives_as_its_nearest_base():
    kind = type("FrozenError", (OverdrawnError,), {"__module__": "at_the_voters"})
    raised = raised_of(kind(5), service_of(Bank), level=SERVICES_LEVEL)
    kind.__module__ = "another"
    error = error_of(raised, service_of(Bank))
    assert (type(error), error.missing) == (OverdrawnError, 5)
    assert "FrozenError" in error.__notes__[0]


def test_no_listed_base_lets_stop_iteration_or_the_state_through():
    assert travelled(type("EndError", (BankError, StopIteration), {})()) is None
    assert travelled(AttributeError("none", name="x", obj={"all": "state"})).obj is None


def test_below_its_level_the_result_is_that_of_the_last_release():
    errors = OverdrawnError(5), DiskError(2, "a", "f"), KeyError(dt.time(fold=1))
    results = [raised_of(each, service_of(Bank), level=SERVICES_LEVEL - 1) for each in errors]
    assert [each.arguments.hex() for each in results] == [
        "",
        (
            "92a57475706c659292a57475706c659392a3696e74c4010292a3737472c4"
            "02a16192a3737472c402a16692a46469637490"
        ),
        "92a57475706c659292a57475706c659192a474696d65c409a830303a30303a303092a46469637490",
    ]


class ListsAll(Bank):
    raises = (Exception,)


class ListsTheRoot(Bank):
    raises = (BaseTrexError,)


@pytest.mark.parametrize(
    ("kind", "digest"), [(ConfigError, "9ab0311001a55f99"), (Fenced, "caf21f4b4535abe6")]
)
def test_an_error_of_trex_is_logged_with_the_bytes_of_version_0_2_0(kind, digest):
    raised = raised_of(kind("x"), service_of(ListsAll), level=SERVICES_LEVEL)
    assert hashlib.sha256(raised.arguments).hexdigest().startswith(digest)


def test_an_error_that_moved_into_the_core_is_logged_with_the_bytes_of_version_0_6_0():
    raised = raised_of(Rejected("x"), service_of(ListsAll), level=SERVICES_LEVEL)
    assert hashlib.sha256(raised.arguments).hexdigest().startswith("778a1ff0c95402fb")
    # By its full name, since another test may have loaded this class from an older release too.
    assert repr(type(error_of(raised, service_of(ListsAll)))) == repr(Rejected)


def test_an_error_of_a_renamed_package_is_logged_with_its_earlier_module():
    raised = raised_of(CompactedError(1, 5), service_of(ListsAll), level=SERVICES_LEVEL)
    assert b"trex_paxos.runtime.deliveries" in raised.arguments
    assert error_of(raised, service_of(ListsAll)).first_slot == 5


def test_a_service_may_list_the_root_of_the_errors():
    class LocalError(BaseTrexError):
        pass

    service = service_of(ListsTheRoot)
    raised = raised_of(LocalError("x"), service, level=SERVICES_LEVEL)
    LocalError.__qualname__ = "Another"  # as for a caller that has not loaded it
    assert type(error_of(raised, service)) is BaseTrexError
