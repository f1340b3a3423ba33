"""What a caller without the class sees of a result."""

import json
from dataclasses import dataclass
from typing import Annotated, NamedTuple, NotRequired

import msgspec
import pydantic
import pytest
from pydantic import (
    BaseModel,
    Field,
    PlainSerializer,
    RootModel,
    SecretBytes,
    SecretStr,
    TypeAdapter,
    field_serializer,
    model_serializer,
)
from typing_extensions import TypedDict

from tests.add_ons.service.fitting import fits, parsed, value_of
from tests.add_ons.service.groups import LocalGroup
from tests.add_ons.service.local import Local
from trex_paxos.core.metadata import calls
from trex_paxos.service import ServiceError, command, query
from trex_paxos.service.values.for_callers.results import json_of_result

KEY = SecretStr("hush")


class Account(BaseModel):
    name: str = "ann"
    key: SecretStr = KEY
    digest: str = Field("hush", exclude=True)


class Card(BaseModel):
    number: str = "hush1234"
    codes: list[Annotated[str, PlainSerializer(len)]] = ["hush"]
    owner: Account = Account()

    @field_serializer("number")
    def last_four(self, number):
        return number[-4:]


class Sometimes(BaseModel):
    note: str = Field(exclude_if=lambda note: note == "hush")


class Whole(BaseModel):
    text: str = "hush"

    @model_serializer
    def length(self):
        return len(self.text)


class Keys(RootModel[list[SecretStr]]):
    pass


@pydantic.dataclasses.dataclass
class Checked:
    digest: str = Field("hush", exclude=True)


@dataclass
class Plain:
    name: str
    digest: Annotated[str, Field(exclude=True)]
    salt: str = Field(exclude=True)


class Entry(TypedDict):
    key: SecretStr
    digest: NotRequired[Annotated[str, Field(exclude=True)]]


class Pair(NamedTuple):
    number: int
    key: SecretStr


class Tagged(msgspec.Struct, tag=True):
    key: SecretStr


def giving(annotation, value, level=7):
    class Vault:
        @query
        def get(self) -> annotation:
            return value

        @command
        def make(self) -> annotation:
            return value

        @query
        def fail(self) -> annotation:
            raise ValueError(KEY, [KEY])

    return Local(Vault, level)


def results(vault, method):
    """The encoded result for HTTP, and that for ``trex call``."""
    words = vault.machine.query(calls.encode_request(calls.ServiceParse(method, (), {})))
    for call in (parsed(vault, method, {}).call, calls.decode_call_result(words).value):
        if method == "make":
            assert not vault.machine.why_no_call(call)
        yield vault.apply(call) if method == "make" else vault.machine.query(call)


def shown(result):
    return json.loads(json_of_result(calls.decode_call_result(result).value))


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (SecretStr, KEY, None),
        (Account | None, Account(), None),
        (dict[int, list[Account]], {1 << 70: [Account()]}, None),
        (dict[SecretStr, frozenset[SecretStr]], {KEY: frozenset([KEY])}, None),
        (tuple[int, SecretStr], (1, KEY), None),
        (Card, Card(), None),
        (list[Sometimes], [Sometimes(note="hush"), Sometimes(note="hello")], None),
        (Whole, Whole(), None),
        (Keys, Keys([KEY]), None),
        (Checked, Checked(), None),
        (Plain, Plain("ann", "hush", "hush"), None),
        (Entry, {"key": KEY, "digest": "hush"}, None),
        (Pair, Pair(1, KEY), None),
        (Tagged, Tagged(KEY), {"type": "Tagged", "key": "**********"}),
        (Account | Checked, Checked(), {"as_Checked": {}}),
    ],
    ids=range(15),
)
def test_it_sees_what_pydantic_shows_and_a_proxy_gets_all(annotation, value, expected):
    vault = giving(annotation, value)
    expected = expected or json.loads(TypeAdapter(annotation).dump_json(value))
    for method in ("get", "make"):
        for result in results(vault, method):
            assert b"hush" not in result and shown(result) == expected
        assert fits(vault, method, "result", expected)
        assert vault(method) == value


def test_the_schema_says_what_is_hidden():
    report = value_of(giving(Account, None), calls.ServiceSchema(), calls.SchemaReport)
    fields = report.components["Vault.Account"]["properties"]
    assert fields.keys() == {"name", "key"} and fields["key"]["format"] == "password"


def test_no_other_way_shows_a_secret():
    for result in results(giving(Account, None), "fail"):
        assert b"ValueError" in result and b"hush" not in result
    with pytest.raises(ServiceError, match="SecretBytes cannot be encoded"):
        giving(SecretBytes, None)


def test_a_serializer_that_raises_loses_the_result():
    class Odd(BaseModel):
        text: Annotated[str, PlainSerializer(int)] = "hush"

    for result in results(giving(Odd, Odd()), "make"):
        assert isinstance(calls.decode_call_result(result), calls.Lost) and b"hush" not in result


def test_replicas_compare_the_whole_result_and_not_what_a_serializer_makes_of_it():
    turns = iter(range(4))

    class Varying(BaseModel):
        text: Annotated[str, PlainSerializer(lambda _: next(turns))]

    first, second = results(giving(Varying, Varying(text="a")), "make")
    other, _ = results(giving(Varying, Varying(text="b")), "make")
    assert shown(first) != shown(second)
    assert calls.without_texts(first) == calls.without_texts(second) != calls.without_texts(other)


@pytest.mark.compatibility
def test_below_level_7_no_command_is_masked_since_an_older_voter_would_keep_another_result():
    old = giving(Account, Account(), level=6)
    assert all(b"hush" not in result for result in results(old, "get"))
    assert not calls.decode_request(parsed(old, "make", {}).call).is_masked
    masked = parsed(giving(Account, Account()), "make", {}).call
    assert "needs feature level 7" in old.machine.why_no_call(masked)


def test_the_answer_of_a_bucket_is_masked():
    class Vaults:
        @command(key="name")
        def put(self, name: str) -> None: ...

        @query(key="name")
        def get(self, name: str) -> Account:
            return Account(name=name)

    group = LocalGroup(Vaults, "a")
    answer = group.machine.query(parsed(group, "get", {"name": "bob"}).call)
    assert shown(answer) == {"name": "bob", "key": "**********"}
