"""The kinds of pydantic's models and dataclasses. pydantic itself is never imported."""

from __future__ import annotations

import copy
from collections.abc import Sequence
from functools import lru_cache
from itertools import repeat
from operator import is_
from typing import Any, Final

import msgspec
from msgspec import UNSET

from trex_paxos.service.values.defaults import model_default
from trex_paxos.service.values.kinds import Column, Walk
from trex_paxos.service.values.objects import FieldSpec, ObjectKind, set_stored
from trex_paxos.service.values.packing import CONTENT, IS_STATE, encode_unsorted
from trex_paxos.service.values.steps import made_at
from trex_paxos.service.values.untyped import decode_attributes, encode_attributes
from trex_paxos.service.values.validation import spend_for_validation

_of_model: Final = msgspec.msgpack.Decoder(
    tuple[list[str], dict[str, bytes], dict[str, bytes], dict[str, bytes]]
)
"""What a model holds beside its fields: the fields that were not set, and its extra, private and
other attributes."""
_EXTRA: Final = "__pydantic_extra__"
"""A state has this among the other attributes if ``model_validate(extra=...)`` has overruled the
class: an empty dict if the model takes extra fields, and else None."""


def pydantic_kind(cls: type[Any]) -> ObjectKind:
    """The incomplete kind of a model or dataclass of pydantic."""
    is_model = hasattr(cls, "model_rebuild")
    if is_model:
        cls.model_rebuild()  # its annotations may name classes that were defined after it
    is_root = getattr(cls, "__pydantic_root_model__", False)
    fields = [
        FieldSpec(name, info.annotation, CONTENT if is_root else name, None, model_default(info))
        for name, info in cls.__pydantic_fields__.items()
    ]
    if is_model:
        is_frozen = cls.model_config.get("frozen", False)  # its private attributes can still change
        return ModelKind(cls, fields, is_frozen=is_frozen and not cls.__private_attributes__)
    return ValidatedKind(cls, fields, is_frozen=cls.__dataclass_params__.frozen)


class ShownModel:
    """The JSON ``content`` of a model in an argument, which is written as in a result: without
    aliases, and with the members of unions wrapped. pydantic cannot read that."""

    def __init__(self, content: object) -> None:
        self.content: Final[Any] = content


def alias_of(cls: Any, field: str) -> object:  # noqa: ANN401
    """Under what pydantic looks for a field: a text, which may be its name, or a path."""
    config = getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", {})
    alias = cls.__pydantic_fields__[field].validation_alias
    return alias if alias and config.get("validate_by_alias", True) else field


class ValidatedKind(ObjectKind):
    """One of pydantic's dataclasses."""

    def made(self, loose: Any, *, is_json: bool) -> object:  # noqa: ANN401
        """By pydantic's validation."""
        if isinstance(loose, ShownModel):
            return super().made(self._validated(loose), is_json=False)
        if not isinstance(loose, self.cls):
            validator = self.cls.__pydantic_validator__
            if is_json:
                spend_for_validation(self.cls, loose)
                loose = validator.validate_json(msgspec.json.encode(loose))
            else:
                loose = validator.validate_python(loose)
        return super().made(loose, is_json=False)

    def _validated(self, shown: ShownModel) -> object:
        """Each field is made first, so that a member of a union keeps its class."""
        validate = self.cls.__pydantic_validator__.validate_python
        if getattr(self.cls, "__pydantic_root_model__", False):
            return validate(self.parts[0].made(shown.content, is_json=True))
        values, options = {}, {"strict": False}  # a strict dataclass takes no dict
        for field, part in zip(self.fields, self.parts, strict=True):
            key = alias_of(self.cls, field.name)
            if not isinstance(key, str):
                key, options["by_name"] = field.name, True
            if field.key in shown.content:
                values[key] = made_at(field.key, part, shown.content[field.key], is_json=True)
        return validate(values, **options)


class ModelKind(ValidatedKind):
    """One of pydantic's models. It also holds which fields were set, extra fields, and private
    attributes."""

    def __init__(self, cls: type[Any], fields: Sequence[FieldSpec], *, is_frozen: bool) -> None:
        super().__init__(cls, fields, is_frozen=is_frozen)
        self._is_open = cls.model_config.get("extra") == "allow"
        if self._has_setters:  # that of a deprecated field raises
            self.assign = set_stored

    def _have_only_fields(self, column: Column) -> bool:  # noqa: ARG002
        return False

    def _hidden_of(self, value: Any, walk: Walk) -> object:  # noqa: ANN401
        unset = self._names - value.__pydantic_fields_set__
        extra, private = value.__pydantic_extra__, value.__pydantic_private__
        is_overruled = walk.keeps_more and (extra is not None) != self._is_open
        if not (extra or private or is_overruled) and self._names.issuperset(vars(value)):
            return _only_unset(unset)
        others = self._encoded_others(value, walk)
        if is_overruled:
            walk.has_kept_more = True
            others |= encode_attributes({_EXTRA: None if extra is None else {}}, walk)
        private = dict(sorted((private or {}).items()))
        parts = (encode_attributes(each or {}, walk) for each in (extra, private))
        hidden = sorted(unset), *parts, others
        return encode_unsorted(hidden) if any(hidden) else UNSET

    def unpack(self, column: Column) -> Column:
        """From shadows. A field that is missing counts as not set."""
        models = super().unpack(column)
        for field, getter in zip(self.fields, self._getters, strict=True):
            if any(map(is_, map(getter, column), repeat(UNSET))):
                for model, value in zip(models, map(getter, column), strict=True):
                    if value is UNSET:
                        model.__pydantic_fields_set__.discard(field.name)
        return models

    def _needs_more(self, hidden: Column) -> bool:  # noqa: ARG002
        return True

    def _add_hidden(self, new: object, hidden: Any) -> None:  # noqa: ANN401
        cls, fields_set = self.cls, set(self._names)
        extra: dict[str, object] = {}
        private = {
            name: each.default_factory() if each.default_factory else copy.deepcopy(each.default)
            for name, each in cls.__private_attributes__.items()
            if each.default_factory or type(each.default).__name__ != "PydanticUndefinedType"
        }
        is_open = self._is_open
        if hidden:
            unset, *parts = _of_model.decode(hidden)
            extra, written, others = (decode_attributes(each) if each else {} for each in parts)
            fields_set = fields_set.difference(unset).union(extra)
            private |= written
            if IS_STATE.get():
                if _EXTRA in others:
                    is_open = others.pop(_EXTRA) is not None
                is_open = is_open or bool(extra)
            self._add_others(new, others)
        self.assign(new, "__pydantic_fields_set__", fields_set)
        if not cls.__pydantic_root_model__:
            self.assign(new, _EXTRA, extra if is_open else None)
        if cls.__private_attributes__ or not cls.__pydantic_root_model__:
            self.assign(
                new, "__pydantic_private__", private if cls.__private_attributes__ else None
            )


@lru_cache(maxsize=1024)
def _only_unset(unset: frozenset[str]) -> object:
    return encode_unsorted((sorted(unset), {}, {}, {})) if unset else UNSET
