"""Random services as source code, with expressions for their values. Nothing here knows the codec.

A program has *odd* values if it is asked to: those that a snapshot may be unable to bring back. The
same seed with another ``edit`` gives the next version of the same program. A *wide* program is for
feature level 7: it also has descriptors and copy hooks, and more odd values, such as cycles.
"""

import sys
from collections.abc import Callable
from random import Random
from types import ModuleType
from typing import NamedTuple

PRELUDE = """
import dataclasses, datetime as dt, enum, uuid
from collections import Counter, OrderedDict, defaultdict, deque
from decimal import Decimal
from functools import cached_property
from ipaddress import IPv4Address
from pathlib import PurePosixPath
from typing import Annotated, Generic, Literal, NamedTuple, NotRequired, TypedDict, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo
import attrs, msgspec, pydantic
from tests.add_ons.service.oracle import attached, cached, poke, read_missing, stale
from trex_paxos.service import command, query
T, HOOKS, SHARED, BERLIN = TypeVar("T"), [], {}, ZoneInfo("Europe/Berlin")
def zone(seconds): return dt.timezone(dt.timedelta(seconds=seconds))
def moved(ordered):
    for key in list(ordered)[:1]: ordered.move_to_end(key)
    return ordered
def hook(self, by=1):
    HOOKS.append(self)
    object.__setattr__(self, "stamp", self.stamp + by)
class Text(str): pass
FIVE, INTS, LISTS = lambda: 5, lambda: defaultdict(int), lambda: defaultdict(list)
AS_IS = pydantic.GetPydanticSchema(lambda *_: {"type": "any"})
"""
WIDE_PRELUDE = """
TOKYO = dt.timezone(dt.timedelta(hours=9), "JST")
class Summer(dt.tzinfo):
    def utcoffset(self, moment): return dt.timedelta(hours=2 if moment and moment.month > 3 else 1)
    def dst(self, moment): return None
    def tzname(self, moment): return "Summer"
class Cents:
    def __init__(self, key): self.key = key
    def __get__(self, owner, cls): return 5 if owner is None else vars(owner)[self.key]
    def __set__(self, owner, euros): vars(owner)[self.key] = euros * 100
class Box:
    def __init__(self, it): self.it, self.stamp = it, 1
class Slotted:
    __slots__ = ("it", "stamp", "unset")
    __init__ = Box.__init__
class Packed(Box):
    def __getstate__(self): return [self.it], str(self.stamp)
    def __setstate__(self, state): (self.it,), self.stamp = state[0], int(state[1])
class Reduced(Box):
    def __reduce__(self): return Reduced, (self.it,), {"stamp": self.stamp}
class Converting(Box):
    is_wrong = True
    def __setstate__(self, state): vars(self).update(state, stamp=state["stamp"] * 100)
class Nesting(Packed):
    is_wrong = True
    def __setstate__(self, state): self.it, self.stamp = state[0], int(state[1])
class Rows(list):
    def append(self, item): hook(self); super().append(item)
class Entries(dict):
    def __setitem__(self, key, value): hook(self); super().__setitem__(key, value)
class Recent(OrderedDict): pass
class Line(deque): pass
class Pair(tuple): pass
class Group(set): pass
class Interned:
    known = {}
    def __new__(cls, name, it=None):
        if name not in cls.known: cls.known[name] = attached(super().__new__(cls), name=name)
        return cls.known[name]
    def __init__(self, name, it=None): self.it = it
    def __getnewargs__(self): return (self.name,)
    def __getstate__(self): return {"it": self.it}
class Only(Interned):
    def __reduce__(self): return Only, ("only",), [self.it]
    def __setstate__(self, state): (self.it,) = state
class Dropping(Box):
    note = None
    def __getstate__(self): return {"it": self.it, "stamp": self.stamp}
class Popping(Dropping):
    def __getstate__(self): vars(self).pop("note", None); return vars(self)
class Money(Decimal): pass
class Moment(dt.datetime): pass
class Ident(UUID): pass
class Upload(PurePosixPath): pass
def ring(box):
    box.it = [box.it, box]
    return box
def looped(value):
    if isinstance(value, list | deque): value.extend([(value,)])
    elif isinstance(value, dict): value.update({"self": value})
    else: attached(value, around=[value])
    return value
"""
SERVICE = """
    @command
    def run(self, code: str) -> None: exec(code, globals(), {"self": self})
    @command
    def poke(self, number: int) -> str: return poke(self, number, IS_WIDE)
    @query
    def peek(self) -> None: read_missing(self)
"""
_NIGHT = "dt.datetime(2020, 10, 25, 2, 30"
_FAR = "dt.datetime(1900, 1, 1, 0, 0, 0, 1, zone(60)); dt.datetime(9000, 1, 1, 0, 0, 0, 1, dt.UTC)"
# By annotation: what it is once encoded, its values, and its odd values. 7 is the int in a float.
SCALARS = {
    "bool": ("bool", "True; False", "1"),
    "int": ("int", "0; -1; 300; 2**63; 2**64; -2**63 - 1; 10**30", "True; 1.0; '1'"),
    "float": ("float", "0.5; -0.0; 1.0; 1e300; float('inf'); 7", "2**53 + 1; True"),
    "str": ("text", "''; 'a'; '1'; 'é'; '2020-01-01'", r"Text('a'); '\ud800'; b'a'"),
    "bytes": ("text", r"b''; b'\xff'; b'YQ=='", "bytearray(b'a'); 'YQ=='"),
    "bytearray": ("text", "bytearray(); bytearray(b'a')", "b'a'"),
    "Decimal": ("text", "Decimal('1.50'); Decimal('-0'); Decimal('1E+30'); Decimal('Inf')", "1"),
    "UUID": ("text", "UUID(int=1); UUID(int=2**127)", "str(UUID(int=1))"),
    "dt.date": ("text", "dt.date.min; dt.date(2020, 2, 29)", f"{_NIGHT})"),
    "dt.timedelta": ("text", "dt.timedelta(0); dt.timedelta(-1, 0, 1); dt.timedelta.max", "1"),
    "dt.datetime": (
        "text",
        f"{_NIGHT}); {_NIGHT}, fold=1); dt.datetime.max; {_NIGHT}, fold=1, tzinfo=BERLIN); {_FAR}",
        "dt.date.min; dt.datetime.min.replace(tzinfo=zone(3600))",
    ),
    "dt.time": (
        "text",
        "dt.time(); dt.time.max; dt.time(2, fold=1); dt.time(2, tzinfo=zone(-3600))",
        "dt.time(2, tzinfo=BERLIN); dt.time(2, tzinfo=zone(61)); dt.time(2, fold=1, tzinfo=BERLIN)",
    ),
    "Literal['a', 'b']": ("text", "'a'; 'b'", "'c'"),
    "Literal[1, 2]": ("int", "1; 2", "3; True"),
    "PurePosixPath": ("text", "PurePosixPath('a/b'); PurePosixPath()", "'a'"),
    "IPv4Address": ("text", "IPv4Address(1)", "1"),
}
ZONED = {
    "dt.datetime": [f"{_NIGHT}, tzinfo={zone})" for zone in ("TOKYO", "BERLIN", "dt.UTC")],
    "dt.time": ["dt.time(2, tzinfo=TOKYO)", "dt.time(2, tzinfo=dt.UTC)"],
}
"""More values for a wide program."""
WRAPPERS = (
    *("Box(@)", "Slotted(@)", "Packed(@)", "Reduced(@)", "Converting(@)", "Nesting(@)"),
    *("ring(Box(@))", "ring(Slotted(@))", "ring(Packed(@))", "looped([@])", "looped({1: @})"),
    *("attached(Rows([@]), stamp=1)", "attached(Entries(a=@), stamp=1)", "looped(Line([@], 3))"),
    *("looped(Recent(b=@, a=1))", "attached(Pair([@]), note=[1])", "[Group({1, 'a', (2,)}), @]"),
    f"[{_NIGHT}, tzinfo=Summer()), @]",
)
"""Odd values of a wide program, around any other value."""
DELICATE = (
    *("Interned('a', @)", "[Interned('b', @), Interned('b', 1)]", "Only('only', @)"),
    *("Dropping(@)", "attached(Dropping(@), note=[1])", "attached(Popping(@), note=1)"),
    *("attached(Money('1.50'), it=@)", "attached(Moment(2020, 1, 1), it=@)"),
    *("attached(Ident(int=1), it=@)", "attached(Upload('a/b'), it=@)"),
)
"""More of those, which only a restore in another process can be trusted with."""
DESCRIPTORS = (
    ["cents: int = Cents('_cents')"],
    ["cents: int = Cents('cents')"],
    [
        "cents: int = 5",
        "def __setattr__(self, key, it): vars(self)[key] = it * 2 if key == 'cents' else it",
    ],
)
COPY_HOOKS = (
    [
        "def __getstate__(self): return [{**vars(self)}]",
        "def __setstate__(self, it): vars(self).update(*it)",
    ],
    ["def __setstate__(self, it): vars(self).update(it, stamp=it['stamp'] + 1)", "is_wrong = True"],
)
DICTS = ("dict", "OrderedDict", "Counter", "defaultdict")
STYLES = ("dataclass", "attrs", "struct", "tuple", "typed", "model", "validated")


class Shape(NamedTuple):
    """An annotation. The members of a union must differ in their ``sorts``."""

    text: str
    sorts: set[str]
    value: Callable[[], str]
    first: str = ""
    """What ``__init__`` or a default must give it, if that matters."""


class Program:
    def __init__(self, seed, *, odd=0.0, edit=None, is_wide=False, as_objects=False):
        self.chance, self.odd, self.was_odd = Random(seed), 0.0, False
        self.is_wide = is_wide
        self.places, self._edit, self.edited = [], edit, ""
        """The edits that are possible; the number of the one to make; and its name."""
        self._lines, self._count, self._depth = [], 0, 0
        self.shapes = [self._held(3) for _ in range(self.chance.randint(1, 2))]
        lines = [f"IS_WIDE = {is_wide}", "class Shop:"]
        lines += ["    state_form = 'objects'"] * as_objects
        lines += ["    not_state = ('HOOKS', 'SHARED', 'known')"]
        is_annotated = not as_objects or self._maybe()
        for at, shape in enumerate(self.shapes):
            text = shape.text if shape.first else f"{shape.text} | None"
            lines += [f"    a{at}: {text}"] * is_annotated + ["    @command"]
            lines += [f"    def put{at}(self, value: {shape.text}) -> {shape.text}:"]
            lines += [f"        self.a{at} = value", "        return value"]
        lines += ["    def __init__(self):"]
        lines += [f"        self.a{at} = {it.first or None}" for at, it in enumerate(self.shapes)]
        self.source = "\n".join([*self._lines, *lines]) + SERVICE
        self.odd = odd

    def module(self):
        """Load the program. Annotations that are text find their names in the last one loaded."""
        module = sys.modules["generated"] = ModuleType("generated")
        exec(_WIDE_PRELUDE if self.is_wide else _PRELUDE, vars(module))
        exec(self.source, vars(module))
        return module

    def _edited(self, same, **others):
        """``same``, unless the edit is one of ``others``."""
        for name, other in others.items():
            self.places.append(name)
            if self._edit == len(self.places) - 1:
                same, self.edited = other, name
        return same

    def _name(self, letter):
        self._count += 1
        return f"{letter}{self._count}"

    def _maybe(self, chance=0.5):
        return self.chance.random() < chance

    def _is_odd(self):
        is_odd = self._maybe(self.odd)
        self.was_odd |= is_odd
        return is_odd

    def _shape(self, text, sort, value, *odd, first=""):
        """Each of ``odd`` is a template for an odd value, with a good one in the place of @."""
        shared = f"SHARED.setdefault({self._name('s')!r}, @)"

        def any_value():
            template = self.chance.choice(odd) if odd and self._is_odd() else "@"
            if sort in ("array", "map") and self._is_odd():
                template = shared
            return template.replace("@", value())

        return Shape(text, {sort}, any_value, first)

    def _some(self, item):
        self._depth += 1
        count = self.chance.choice((0, 1, 2, 2, 5) if self._depth < 3 else (0, 1, 2))
        items = "".join(f"{item()}, " for _ in range(count if self._depth < 5 else 0))
        self._depth -= 1
        return items

    def _any(self, depth, *, is_key=False):
        makers = [self._scalar, self._scalar, self._enum]
        if depth > 0:
            makers += [self._items, self._items, self._tuple, self._union, self._classes]
            makers += [self._object] * 4 + ([] if is_key else [self._dict] * 3)
        shape = self.chance.choice(makers)(depth - 1, is_key)
        if is_key or not self.is_wide:
            return shape

        def value():
            template = self.chance.choice(WRAPPERS) if self._is_odd() else "@"
            return template.replace("@", shape.value())

        return shape._replace(value=value)

    def _held(self, depth):
        """The shape of an attribute or a field. Its first value may say what a dict really is."""
        if not self._maybe(0.12):
            return self._any(depth)
        key, value, name = self._any(0, is_key=True), self._scalar(0, True), self._name("make")
        self._lines.append(f"def {name}(): return {value.value()}")
        text = f"{self.chance.choice(('dict', 'defaultdict'))}[{key.text}, {value.text}]"
        return self._shape(
            text,
            "map",
            lambda: f"defaultdict({name}, {self._pairs(key, value)})",
            "dict(@)",
            "defaultdict(list, @)",
            first=f"defaultdict({name})",
        )

    def _scalar(self, _, is_key):
        names = [each for each in SCALARS if not (is_key and each == "bytearray")]
        text = self.chance.choice([*names, "int", "int", "str"])
        sort, good, odd = SCALARS[text]
        good = good.split("; ") + (["float('nan')"] if text == "float" and not is_key else [])
        good += ZONED.get(text, []) * self.is_wide
        odd = [each for each in odd.split("; ") if not (is_key and "bytearray" in each)]
        others = {"str": "Decimal", "int": "float", "bytes": "str", "dt.date": "str", "UUID": "str"}
        text = self._edited(text, retyped=others[text]) if text in others else text
        return self._shape(text, sort, lambda: self.chance.choice(good), *odd)

    def _enum(self, _, is_key):
        name = self._name("E")
        base = self.chance.choice(("Enum", "IntEnum", "StrEnum", "Flag", "IntFlag"))
        members = self._edited("A B", member_added="A B C", inserted="C A B", swapped="B A")
        self._lines.append(f"{name} = enum.{base}({name!r}, {members!r})")
        good = [f"{name}.A", f"{name}.B"]
        text = f"Literal[{name}.A, {name}.B]" if self._maybe(0.15) else name
        good += [f"{name}(0)", f"({name}.A | {name}.B)"] if "Flag" in base and text == name else []
        sort = "text" if base == "StrEnum" else "int"
        shape = self._shape(text, sort, lambda: self.chance.choice(good), "@.value")
        if is_key and base in ("Enum", "Flag"):  # may be refused: see test_merging_keys.py
            shape.sorts.update(("bool", "float"))
        return shape

    def _items(self, depth, is_key):
        classes = ("tuple", "frozenset", "list", "list", "set", "deque")
        cls = self.chance.choice(classes[:2] if is_key else classes)
        item = self._any(depth, is_key=is_key or "set" in cls)
        new = self._edited(cls, recast="list" if cls == "tuple" else "tuple")
        text = f"{new}[{item.text}{', ...' * (new == 'tuple')}]"

        def value():
            limit = f", {self.chance.choice((None, 2, 9))}" if cls == "deque" else ""
            twice = " * 2" if self._is_odd() or self._is_odd() else ""  # each in two places
            return f"{cls}([{self._some(item.value)}]{twice}{limit})"

        odd = [] if is_key else ["list(@)" if cls == "tuple" else "tuple(@)"]
        return self._shape(text, "map" if cls == "deque" else "array", value, *odd)

    def _tuple(self, depth, is_key):
        parts = [self._any(depth, is_key=is_key) for _ in range(self.chance.randint(0, 2))]
        text = f"tuple[{', '.join(each.text for each in parts) or '()'}]"
        return self._shape(
            text, "array", lambda: f"({''.join(f'{it.value()}, ' for it in parts)})", "(*@, 1)"
        )

    def _pairs(self, key, value):
        return f"{{{self._some(lambda: f'{key.value()}: {value.value()}')}}}"

    def _dict(self, depth, _, cls=None):
        cls, key = cls or self.chance.choice(DICTS), self._any(min(depth, 1), is_key=True)
        number, start = self._shape("int", "int", lambda: str(self.chance.randint(-1, 1))), ""
        if cls == "defaultdict":
            item = self._any(depth - 1)
            rows = self._shape(f"list[{item.text}]", "array", lambda: f"[{self._some(item.value)}]")
            value, start = self.chance.choice(((number, "int, "), (rows, "list, ")))
            if self._maybe(0.3):
                inner, factory = value, start
                value = self._shape(
                    f"defaultdict[{key.text}, {inner.text}]",
                    "map",
                    lambda: f"defaultdict({factory}{self._pairs(key, inner)})",
                )
                start = "INTS, " if factory == "int, " else "LISTS, "
        else:
            value = number if cls == "Counter" else self._any(depth)
        text = f"{cls}[{key.text}{'' if cls == 'Counter' else ', ' + value.text}]"
        call = "moved(OrderedDict(@))" if cls == "OrderedDict" else f"{cls}({start}@)"
        odd = ["OrderedDict(@)" if cls == "dict" else "dict(@)", "defaultdict(FIVE, @)"]
        return self._shape(text, "map", lambda: call.replace("@", self._pairs(key, value)), *odd)

    def _union(self, depth, is_key):
        members = [self._any(depth, is_key=is_key)]
        for other in (self._any(depth, is_key=is_key), Shape("None", {"nil"}, lambda: "None")):
            if not any(other.sorts & each.sorts for each in members):
                members.append(other)
        return self._either(members)

    def _classes(self, depth, is_key):
        """Several classes: either all with tags, or all without."""
        styles = ["tagged"] if self._maybe(0.3) else ["dataclass", "attrs", "model", "validated"]
        members = [self._object(depth - 1, is_key, self.chance.choice(styles)) for _ in range(2)]
        turned = " | ".join(each.text for each in reversed(members))
        union = self._either(members)
        return union._replace(text=self._edited(union.text, turned=turned))

    def _either(self, members):
        sorts = set().union(*(it.sorts for it in members))

        def value():
            code = self.chance.choice(members).value()
            # Beside an enum or a literal of integers, the typed form has no int in a float.
            return "7.0" if code == "7" and "int" in sorts else code

        return Shape(" | ".join(it.text for it in members), sorts, value)

    def _object(self, depth, is_key, style=None):
        style = style or self.chance.choice([it for it in STYLES if not (is_key and it == "typed")])
        name, fields = self._name("C"), {}
        for key in ("one_x", "two_x")[: self.chance.randint(1, 2)]:
            is_simple = is_key or style in ("tuple", "typed", "model", "validated")
            fields[key] = self._any(depth, is_key=is_key) if is_simple else self._held(depth)
        if self._maybe(0.3):  # nothing but their names tells these two apart
            fields["two_x"] = fields["one_x"]
        if style == "typed":
            return self._typed(name, fields)
        is_frozen = is_key or self._maybe(0.3)
        cls = _Class(self.chance, style, name, is_frozen=is_frozen, is_key=is_key)
        if self.is_wide:
            cls.widen()
        lines = [cls.field(key, shape) for key, shape in fields.items()]
        more = cls.more_fields()
        if len(lines) > 1:
            lines = self._edited(lines, **{"moved" if cls.is_array else "reordered": lines[::-1]})
        lines = self._edited(
            lines + more,
            renamed=[lines[0].replace("one_x", "new_x"), *lines[1:], *more],
            field_added=[*lines, *more, "added: int = 3"],
            **{"varying": [*lines, *more, f"added: UUID = {cls.default('uuid.uuid4')}"]}
            if style != "tuple"
            else {},
        )
        self._lines += [cls.head(), *(f"    {line}" for line in lines + cls.methods())]
        self._lines += [f"class Sub{name}({name}): pass"]

        def value():
            self.was_odd |= bool(cls.descriptor)  # the typed form need not keep it
            given = [f"{cls.argument(key)}={shape.value()}" for key, shape in fields.items()]
            if cls.is_recursive and self._maybe():
                given.append(f"below=({self._some(shape.value)})")
            return cls.call(f"Sub{name}" if self._is_odd() else name, given)

        sort = "array" if cls.is_array else "map"
        shape = self._shape(cls.annotation(), sort, value, *cls.odd())
        return shape

    def _typed(self, name, fields):
        fields["more"] = self._scalar(0, False)
        self._lines.append(f"class {name}(TypedDict):")
        for key, shape in fields.items():
            text = f"NotRequired[{shape.text}]" if key == "more" else shape.text
            self._lines.append(f"    {self._edited(key, renamed=key + '_new')}: {text}")

        def value():
            keys = [key for key in fields if key != "more" or self._maybe()]
            self.chance.shuffle(keys)
            return f"dict({', '.join(f'{key}={fields[key].value()}' for key in keys)})"

        return self._shape(name, "map", value, "dict(@, other=1)", "OrderedDict(@)")


class _Class:
    """The source of one class with fields. Its hook counts in the field ``stamp``."""

    def __init__(self, chance, style, name, *, is_frozen, is_key):
        def maybe(*styles):
            return style in styles and chance.random() < 0.35

        self.chance, self.style, self.name, self.is_frozen = chance, style, name, is_frozen
        self.is_struct = style in ("struct", "tagged")
        self.is_array = style == "tuple" or maybe("struct")
        self.has_slots = maybe("dataclass", "attrs", "validated")
        self.has_hook = style != "tuple" and chance.random() < 0.6
        self.has_dict = style in ("dataclass", "attrs", "validated") and not self.has_slots
        self.has_cache = self.has_dict and not is_key and maybe(style)
        self.is_recursive = maybe("dataclass", "attrs", "struct", "tuple", "model")
        self.is_generic, self._variable = maybe("dataclass"), None
        self.has_init_var = self.has_hook and maybe("dataclass")
        self.is_renamed = maybe("struct", "tagged", "model")
        self.is_root = not is_key and maybe("model") and maybe("model")
        self.has_extras, self.has_private = not is_key and maybe("model"), maybe("model")
        self.is_tagged = style == "tagged" or maybe("struct")
        self.is_wide, self.descriptor, self.copy_hooks = False, [], []

    def widen(self):
        self.is_wide = True
        if self.has_dict and self.style == "dataclass" and not self.is_frozen:
            self.descriptor = self.chance.choice(([], *DESCRIPTORS))
        if self.has_dict and not self.is_frozen and not self.has_cache:
            self.copy_hooks = self.chance.choice(([], *COPY_HOOKS))

    def annotation(self):
        if self.is_root:
            return f"pydantic.RootModel[list[{self.name}]]"
        return f"{self.name}[{self._variable}]" if self._variable else self.name

    def head(self):
        options = f"frozen={self.is_frozen}"
        slots = f"({options}, slots={self.has_slots}, kw_only=True)"
        plain = f"\nclass {self.name}{'(Generic[T])' if self._variable else ''}:"
        if self.is_struct:
            options += f", array_like={self.is_array}, tag={self.is_tagged}, kw_only=True"
            options += ", rename='camel', omit_defaults=True" * self.is_renamed
            return f"class {self.name}(msgspec.Struct, {options}):"
        options += ", extra='allow'" * self.has_extras
        options += ", alias_generator=str.upper" * self.is_renamed
        return {
            "dataclass": f"@dataclasses.dataclass{slots}{plain}",
            "attrs": f"@attrs.define{slots}{plain}",
            "validated": f"@pydantic.dataclasses.dataclass{slots}{plain}",
            "tuple": f"class {self.name}(NamedTuple):",
            "model": f"class {self.name}(pydantic.BaseModel, {options}):",
        }[self.style]

    def default(self, factory):
        if self.is_struct:
            return f"msgspec.field(default_factory={factory})"
        maker = {"attrs": "attrs.field(", "dataclass": "dataclasses.field(default_"}
        return f"{maker.get(self.style, 'pydantic.Field(default_')}factory={factory})"

    def field(self, key, shape):
        if shape.first:
            return f"{key}: {shape.text} = {self.default(f'lambda: {shape.first}')}"
        if self.is_generic and not self._variable:
            self._variable = shape.text
            return f"{key}: T"
        if self.style in ("model", "validated"):  # it would convert some values, and refuse others
            return f"{key}: Annotated[{shape.text}, AS_IS]"
        return f"{key}: {shape.text}"

    def more_fields(self):
        stamp = "dataclasses.field(default=0, init=False)" if self.has_init_var else "0"
        lines = [f"stamp: int = {stamp}"]
        lines += ["by: dataclasses.InitVar[int] = 2"] * self.has_init_var
        lines += [f"log: list[int] = {self.default('list')}"] * self.has_cache
        below = f"tuple[{self.name}{'[T]' if self._variable else ''}, ...]"
        self.is_recursive &= not self.is_root
        return lines + [f"below: {below!r} = ()"] * self.is_recursive

    def methods(self):
        lines = ["_tries: int = 0"] * self.has_private + self.descriptor + self.copy_hooks
        lines += ["@cached_property", "def size(self): return len(self.log)"] * self.has_cache
        if not self.has_hook:
            return lines
        if self.is_struct:
            count = "msgspec.structs.force_setattr(self, 'stamp', self.stamp + 1)"
            return [*lines, f"def __post_init__(self): HOOKS.append(self); {count}"]
        if self.style == "model":
            return [*lines, "def model_post_init(self, _): hook(self)"]
        name = "__attrs_post_init__" if self.style == "attrs" else "__post_init__"
        by = ", by" * self.has_init_var
        note = "; attached(self, note=(self.stamp, Decimal(1)))" * self.has_dict
        return [*lines, f"def {name}(self{by}): hook(self{by}){note}"]

    def argument(self, key):
        return key.upper() if self.is_renamed and self.style == "model" else key

    def call(self, name, given):
        def maybe():
            return self.chance.random() < 0.5

        given = [it.replace("below", self.argument("below"), it[0] == "b") for it in given]
        given += [f"{self.argument('stamp')}=0"] * (not self.has_init_var and maybe())
        given += ["extra={'a': [2**70, None]}"] * (self.has_extras and maybe())
        made = f"{name}({', '.join(given)})"
        made = f"attached({made}, _tries=2)" if self.has_private and maybe() else made
        made = f"cached({made})" if self.has_cache and maybe() else made
        return f"{self.annotation()}([{made}])" if self.is_root else made

    def odd(self):
        odd = ["attached(@, other=Text())", "attached(@, other=[1])"] * self.has_dict
        odd += ["looped(@)"] * (self.has_dict and self.is_wide)
        return odd + ["stale(@)"] * 2 * self.has_cache


_PRELUDE = compile(PRELUDE, "prelude", "exec")
_WIDE_PRELUDE = compile(PRELUDE + WIDE_PRELUDE, "prelude", "exec")
