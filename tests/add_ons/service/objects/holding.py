"""A service whose state is whatever a test puts into it."""

from tests.add_ons.service.local import Local
from trex_paxos.core.machine import StateUnwritable
from trex_paxos.service import command


def holder(first=lambda: None, **settings):
    """A class that is kept as objects, with one attribute."""

    class Shop:
        state_form = "objects"

        def __init__(self):
            self.held = first()

        @command
        def touch(self) -> None: ...

    for name, value in settings.items():
        setattr(Shop, name, value)
    return Shop


_SHOP = holder()


def holding(value, cls=_SHOP, level=7):
    local = Local(cls, level=level)
    local.machine.instance.held = value
    return local


def back_again(value, cls=_SHOP, level=7):
    """``value`` after a snapshot and a restore. The restored replica writes the same bytes."""
    live = holding(value, cls, level)
    try:
        data, back = live.snapshot(), Local(cls, level=level)
    except StateUnwritable as error:
        raise AssertionError(f"it is refused: {error}") from error
    back.machine.restore(data)
    assert back.snapshot() == data
    return back.machine.instance.held
