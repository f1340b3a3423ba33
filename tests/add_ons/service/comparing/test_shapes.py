"""The hash of a class, and the versions on which its objects depend."""

import importlib
import sys
from importlib import metadata
from typing import Annotated, Optional, Union

import msgspec
import pytest
from pydantic import AfterValidator, PositiveInt

from tests.add_ons.service.groups import LocalGroup, cut, value_in
from trex_paxos.core.metadata.calls import Declined, ShardsAsk, decode_call_result, encode_request
from trex_paxos.core.metadata.commands import LevelRaise, encode_command
from trex_paxos.service import command
from trex_paxos.service.definition import versions
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.definition.versions import object_versions
from trex_paxos.service.machine import ClassTooOld
from trex_paxos.service.shards.buckets import GroupReport

LIMITED = list[Annotated[int, msgspec.Meta(ge=0)]]
LIMITED_IN_0_2_0 = bytes.fromhex("e82a2ba2883d753c")


def with_state(annotation):
    class Shop:
        a: annotation

        def __init__(self) -> None:
            self.a = []

        @command(key="name")
        def touch(self, name: str) -> None: ...

    return Shop


def shape_of(annotation):
    return service_of(with_state(annotation)).shape


@pytest.mark.parametrize(
    ("written", "plain"),
    [
        (list[Annotated[int, AfterValidator(lambda it: it)]], list[int]),
        (list[PositiveInt], list[int]),
        (dict[str, list[PositiveInt | None]], dict[str, list[int | None]]),
        (list[Optional[int]], list[int | None]),  # noqa: UP045
        (tuple[Union[int, str], ...], tuple[int | str, ...]),  # noqa: UP007
    ],
)
def test_what_python_or_pydantic_may_write_otherwise_is_no_part_of_the_shape(written, plain):
    assert shape_of(written) == shape_of(plain) != shape_of(list[str])


def test_the_shape_for_older_voters_has_no_address_either():
    checked = [list[Annotated[int, AfterValidator(lambda it: it)]] for _ in range(2)]
    assert len({service_of(with_state(each)).shape_below_7 for each in checked}) == 1


@pytest.mark.parametrize(
    ("annotation", "in_0_2_0"),
    [
        (dict[str, int], "9431413a8907eb96"),
        (list[int | None], "e7d6c93640b390c9"),
        (tuple[int, ...], "4e4ccbb6795a3c50"),
        (dict[str, None], "b2e7879ac5d1497e"),
    ],
)
def test_usual_annotations_keep_their_shape_so_that_older_voters_compare(annotation, in_0_2_0):
    assert shape_of(annotation).hex() == in_0_2_0


def test_a_group_asks_for_parts_with_the_older_shape_until_feature_level_7():
    group = LocalGroup(with_state(LIMITED), "a")
    for level, shape in ((6, LIMITED_IN_0_2_0), (7, shape_of(list[int]))):
        group.apply(encode_command(LevelRaise(level)))
        report = value_in(group.ask(ShardsAsk()), GroupReport)
        assert (report.shape, report.stable_shape) == (shape, shape_of(list[int]))


def test_a_logged_part_that_an_older_voter_declined_is_declined_again():
    group = LocalGroup(with_state(LIMITED), "b")
    (part,) = cut(b"no bucket", group.machine._head())

    def applied(shape):
        step = group.request("install", 1, msgspec.structs.replace(part, shape=shape))
        return decode_call_result(group.apply(encode_request(step)))

    assert isinstance(applied(LIMITED_IN_0_2_0), Declined)
    with pytest.raises(ClassTooOld):
        applied(b"another")


def test_versions_name_python_and_installed_packages_also_under_another_name():
    found = object_versions(object, ["pydantic.main", "yaml", "collections"])
    assert found == (
        f"cpython 3.{sys.version_info.minor}",
        f"pydantic {metadata.version('pydantic')}",
        f"yaml {metadata.version('PyYAML')}",
    )


def test_the_source_counts_wherever_it_lies_and_whatever_is_imported(tmp_path, monkeypatch):
    def versions_in(folder, *, lazy="x = 1\n", sibling="y = 1\n", imports="some_shop"):
        (tmp_path / folder / "some_shop").mkdir(parents=True)
        files = {"some_shop/__init__.py": "class Shop: ...", "some_shop/lazy.py": lazy}
        for name, text in (files | {"some_models.py": sibling}).items():
            (tmp_path / folder / name).write_bytes(text.encode())
        monkeypatch.syspath_prepend(tmp_path / folder)
        versions._source_version.cache_clear()
        versions._package_version.cache_clear()
        importlib.import_module(imports)
        try:
            return object_versions(sys.modules["some_shop"].Shop, ["some_models"])
        finally:
            for name in {"some_shop", imports}:
                del sys.modules[name]

    first = versions_in("a")
    assert versions_in("b", lazy="x = 1\r\n", imports="some_shop.lazy") == first
    assert versions_in("c", lazy="x = 2\n") != first
    assert versions_in("d", sibling="y = 2\n") != first
