"""Makes text such as ``false`` count as false in a template's tests.

In Jinja2, only an empty string is false. But a template may also test that a value is present, and
then use it: ``{% if tokens %}server_tokens {{ tokens }};{% endif %}``. There, ``off`` must count as
true. So each test has a :class:`Purpose`, which ``conditions`` finds in the template's source.

Where the source cannot decide, such text starts out as true, and the template's run is observed.
Text that the run tested, but did not use, is a *flag*. The template then runs again, with its flags
counting as false. Printing text, or passing it to a filter or method, is always a use. A
comparison, a lookup or ``bool`` is normal for a flag too, so it is a use only for a test that leads
to it.

A search such as ``selectattr("attributes.primary") | first`` stops at the first true value, so each
run would find only one more flag. After LESSONS_MAX such runs for one attribute, it counts as a
flag for every member for which no run has used it.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Hashable
from enum import Enum
from functools import wraps
from typing import Any, Final

from jinja2.runtime import Context
from jinja2.sandbox import SandboxedEnvironment

from trex_paxos.agent.render.origins import Origin, Text, with_origin

# ruff: noqa: SLF001 - the underscores are meant for templates
# ruff: noqa: ANN401 - a template can pass any value

TRUE: Final = ("true", "yes", "on", "1")
FALSE: Final = ("false", "no", "off", "0")
LESSONS_MAX: Final = 8
DEFAULTS: Final = ("default", "d")
TESTED_AS: Final = "tested as"
OR_CONSTANT: Final = "or the constant"
"""This and TESTED_AS are the filters that ``conditions`` inserts. No template can spell them."""
_NOT_USES: Final = ("bool", TESTED_AS, OR_CONSTANT, *DEFAULTS)
"""The filters that leave a flag a flag."""


class Purpose(Enum):
    """Why a template tests a value."""

    FLAG = "flag"
    """The test guards a block that cannot use the value."""
    PRESENCE = "presence"
    """The test guards a block that may compare the value, look it up, or pass it to ``bool``."""
    DEFAULT = "default"
    """The test chooses between the value and another one, as in ``(value or other) | bool``."""
    UNKNOWN = "unknown"


type _Test = tuple[Purpose, Hashable]
"""All tests of one value that have the same purpose."""


class Flags:
    """What the runs for one text have done with text that means false."""

    def __init__(self) -> None:
        self.known: set[_Test] = set()
        self.tested: dict[_Test, Origin] = {}
        self.used: set[_Test] = set()
        self._ever_used: set[_Test] = set()
        self._lessons: Counter[str] = Counter()
        """By the name of an attribute, how many attempts have found that it is a member's flag."""

    def learn(self) -> None:
        """Count the new flags as false from now on."""
        new = self.new
        self.known |= new
        self._ever_used |= self.used
        self._lessons.update({name[1] for _, name in new if isinstance(name, tuple)})

    def is_false(self, purpose: Purpose, name: Hashable, origin: Origin) -> bool:
        """Note a test of the text ``name``, and return whether it counts as false."""
        test = purpose, name
        self.tested[test] = origin
        is_usual = isinstance(name, tuple) and self._lessons[name[1]] >= LESSONS_MAX
        if is_usual and test not in self._ever_used:
            self.known.add(test)
        return test in self.known

    def begin_attempt(self) -> None:
        """Forget all but the known flags."""
        self.tested.clear()
        self.used.clear()

    @property
    def new(self) -> set[_Test]:
        """The flags that the last attempt has taken for true."""
        return self.tested.keys() - self.used - self.known

    @property
    def stayed_true(self) -> set[str]:
        """The values that a test of the last attempt has taken for true, as messages call them."""
        return {
            f"the attribute {name[1]!r} of a member" if isinstance(name, tuple) else origin.name
            for (purpose, name), origin in self.tested.items()
            if purpose is not Purpose.DEFAULT and (purpose, name) not in self.known
        }

    def setting(self, text: str, origin: Origin) -> str:
        """The ``text`` of a key or a variable, as a template gets it."""
        if text.strip().lower() in FALSE:
            return self.false_text(text, origin, origin.name)
        return with_origin(Text(text), origin)

    def false_text(self, text: str, origin: Origin, name: Hashable) -> str:
        """``text``, which means false. ``name`` tells it from other values in later runs. For a
        member's attribute, it is the member's id and the attribute's name."""
        value = _FalseText(text)
        value._flags, value._name = self, name
        return with_origin(value, origin)


class _FalseText(Text):
    """Text that means false. It reports each test, and each way in which Python can print it."""

    _flags = Flags()  # for the copies that some filters make, which stay true
    _name: Hashable = None
    _purpose: Purpose | None = None
    """Set on the copy that a test gets. ``and`` and ``or`` may pass that copy on."""

    def __bool__(self) -> bool:
        return not self._flags.is_false(self._purpose or Purpose.UNKNOWN, self._name, self._origin)

    def __eq__(self, other: object) -> bool:
        note_interpretation(self)
        return super().__eq__(other)

    def __ne__(self, other: object) -> bool:
        note_interpretation(self)
        return super().__ne__(other)

    def __hash__(self) -> int:
        note_interpretation(self)
        return super().__hash__()

    def __str__(self) -> str:
        _note_use(self)
        return super().__str__()

    def __repr__(self) -> str:
        return repr(str(self))

    def __format__(self, spec: str) -> str:
        return format(str(self), spec)

    def __add__(self, other: str) -> str:
        return str(self) + other

    def __radd__(self, other: str) -> str:
        return other + str(self)

    def encode(self, *args: Any, **options: Any) -> bytes:
        return str(self).encode(*args, **options)

    def __getitem__(self, index: Any) -> str:
        _note_use(self)
        return super().__getitem__(index)


def _tested_as(value: object, purpose: str) -> object:
    if not isinstance(value, _FalseText) or value._purpose:
        return value
    if purpose == Purpose.FLAG.value:
        return False
    copy = _FalseText(str.__str__(value))
    vars(copy).update(vars(value), _purpose=Purpose(purpose))
    return copy


def _or_constant(value: object, constant: object) -> object:
    return value if isinstance(value, _FalseText) and not value._purpose else value or constant


TEST_FILTERS: Final[dict[str, Callable[..., object]]] = {
    TESTED_AS: _tested_as,
    OR_CONSTANT: _or_constant,
}


def note_interpretation(value: object) -> None:
    """Note that ``value`` is compared, looked up, or passed to ``bool``."""
    if isinstance(value, _FalseText):
        value._flags.used.add((Purpose.PRESENCE, value._name))
        if value._purpose is Purpose.DEFAULT:
            value._flags.used.add((Purpose.DEFAULT, value._name))


def _note_use(*values: object) -> None:
    for value in values:
        if isinstance(value, _FalseText):
            value._flags.used.update((purpose, value._name) for purpose in Purpose)


def _note_use_within(value: object) -> None:
    if isinstance(value, dict):
        value = [*value, *value.values()]
    if isinstance(value, list | tuple):
        for part in value:
            _note_use_within(part)
    _note_use(value)


def _noting_uses(function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def apply(*args: Any, **options: Any) -> Any:
        _note_use(*args, *options.values())
        return function(*args, **options)

    return apply


def _dumps(value: object, default: Callable[[object], object], **options: Any) -> str:
    def converted(other: object) -> object:
        _note_use_within(result := default(other))
        return result

    _note_use_within(value)
    return json.dumps(value, default=converted, **options)


class FlagSandbox(SandboxedEnvironment):
    """Notes the uses that text cannot notice itself, because C code reads its characters."""

    def watch_filters(self) -> None:
        """Call this once, after all filters are added."""
        self.policies["json.dumps_function"] = _dumps
        self.filters = {
            name: each if name in _NOT_USES else _noting_uses(each)
            for name, each in self.filters.items()
        }

    def call(self, context: Context, function: Any, /, *args: Any, **options: Any) -> Any:
        """Call a method or a macro."""
        if isinstance(owner := getattr(function, "__self__", None), str):
            _note_use_within([owner, args])
        return super().call(context, function, *args, **options)
