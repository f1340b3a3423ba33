"""The public errors: their tree, and that each arrives in another process as it was raised."""

from __future__ import annotations

import importlib
import inspect
import pickle
import pkgutil

import pytest

import trex_paxos
from tests.helpers.credentials import folder
from tests.voters.fake_gateway import Do, FakeCluster
from trex_paxos import BaseTrexError
from trex_paxos.client.plans import hand_run  # noqa: F401 - it has subclasses of Rejected
from trex_paxos.core.metadata.plans import Plan
from trex_paxos.voters import OutcomeUnknown, TrexError, connect

EXAMPLES = {
    "str": "text",
    "str | Path": "path",
    "int": 7,
    "int | None": 8,
    "bool": True,
    "tuple[str, ...]": ("a", "b"),
    "tuple[bytes, bytes]": (b"a", b"b"),
    "tuple[SignedTip, ...]": (),
    "Any": None,
    "Plan": Plan(*["x"] * len(Plan.__struct_fields__)),
}
"""An argument for each annotation in the errors' constructors."""

RELEASED = {
    "voters.Behind": "TrexError TimeoutError OSError",
    "voters.Compacted": "TrexError",
    "voters.CompactedError": "LookupError",
    "voters.ConfigError": "ValueError",
    "voters.Failed": "Rejected TrexError",
    "voters.Fenced": "TrexError",
    "voters.JournalError": "",
    "voters.NoQuorum": "TrexError",
    "voters.NotGranted": "TrexError TimeoutError OSError",
    "voters.OutcomeUnknown": "TrexError",
    "voters.Rejected": "TrexError",
    "voters.ResultLost": "TrexError",
    "voters.StartError": "",
    "voters.TooLarge": "TrexError",
    "voters.TooOld": "",
    "voters.TrexError": "",
    "voters.Unauthorized": "TrexError",
    "voters.Unavailable": "TrexError",
    "voters.VoterFailedError": "",
    "listeners.BucketNotServedError": "RuntimeError",
    "listeners.ContradictionError": "",
    "listeners.DeadlineError": "TimeoutError OSError",
    "listeners.LevelNotReached": "",
    "listeners.ListenerStoppedError": "RuntimeError",
    "listeners.NoCaptureError": "RuntimeError",
    "listeners.NoPartitionError": "LookupError",
    "listeners.NoRingError": "KeyError LookupError",
    "listeners.NoStoreError": "RuntimeError",
    "listeners.NotReadyError": "RuntimeError",
    "listeners.SourceError": "OSError",
    "listeners.SqlBusyError": "SqlError",
    "listeners.SqlDeadlineError": "SqlError",
    "listeners.SqlError": "",
    "listeners.SqlInvalidError": "SqlError",
    "listeners.SqlMemoryError": "SqlError",
    "listeners.SqlRefusedError": "SqlError",
    "listeners.SqlTooLargeError": "SqlError",
    "listeners.SqlUnavailableError": "SqlError",
    "listeners.StoreError": "",
    "service.ServiceError": "TypeError",
    "testing.NotDeterministic": "AssertionError",
    "testing.NotRestorable": "AssertionError",
}
"""The public errors of version 0.2.0, each with all its bases below Exception, in their order."""


def errors():
    """The errors in ``__all__`` of any package, and all subclasses of TrexError."""
    found = [TrexError]
    for kind in found:
        found += kind.__subclasses__()
    below = pkgutil.walk_packages(trex_paxos.__path__, "trex_paxos.")
    for name in ("trex_paxos", *(each.name for each in below if each.ispkg)):
        package = importlib.import_module(name)
        found += (getattr(package, each) for each in getattr(package, "__all__", ()))
    return {each for each in found if isinstance(each, type) and issubclass(each, BaseException)}


def test_every_public_error_has_the_one_root():
    assert [kind for kind in errors() if not issubclass(kind, BaseTrexError)] == []


def test_a_released_except_clause_catches_what_it_caught():
    for name, released in RELEASED.items():
        bases = pkgutil.resolve_name(f"trex_paxos.{name}").__mro__[1:-3]
        assert [each.__name__ for each in bases if each is not BaseTrexError] == released.split()


def example_of(kind):
    if not inspect.isfunction(kind.__init__):
        return (
            kind(5, "text")
            if issubclass(kind, OSError) and not issubclass(kind, TrexError)
            else kind("text")
        )
    parameters = list(inspect.signature(kind.__init__).parameters.values())[1:]
    return kind(
        **{
            each.name: EXAMPLES[getattr(each.annotation, "__name__", each.annotation)]
            for each in parameters
        }
    )


def seen(error):
    return type(error), str(error), error.args, vars(error), getattr(error, "errno", None)


def test_every_public_error_survives_pickling():
    kinds, changed = errors(), []
    assert {"Behind", "JournalError", "SqlError", "TooOld"} <= {kind.__name__ for kind in kinds}
    for kind in kinds:
        error = example_of(kind)
        error.add_note("a note")
        try:
            if seen(pickle.loads(pickle.dumps(error))) != seen(error):
                changed.append(kind.__name__)
        except TypeError:
            changed.append(kind.__name__)
    assert changed == []


@pytest.mark.anyio
async def test_an_unknown_outcome_stays_unknown_in_another_process():
    async with FakeCluster() as fake, connect(fake.config, folder(fake.config)) as client:
        await client.put("a", "1", deadline_s=30)
        fake.script = lambda _voter, _submit: Do.APPLY_MUTE
        ticket = await client.driver.begin(b"command")
        await fake.until(lambda: len(fake.applied) == 2)
        with pytest.raises(OutcomeUnknown) as raised:
            await client.driver.finish(ticket, 0)
        copy = pickle.loads(pickle.dumps(raised.value))
        assert type(copy) is OutcomeUnknown and str(copy) == str(raised.value)
        with pytest.raises(OutcomeUnknown, match="only the process that sent it"):
            await client.resolve(copy)


def test_a_program_may_make_an_unknown_outcome_as_in_the_first_release():
    assert str(OutcomeUnknown("no answer", None)) == "no answer"
