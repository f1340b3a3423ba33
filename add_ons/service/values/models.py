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
"""Decodes what a model holds besides the fields: the names of the fields that were not set, and the
extra, private and other attributes.
"""
_EXTRA: Final = "__pydantic_extra__"
"""A state has this key among the other attributes if ``model_validate(extra=...)`` has overruled
the class. The value is an empty dict if the model takes extra fields, and else None.
"""


def pydantic_kind(cls: type[Any]) -> ObjectKind:
    """The :class:`ObjectKind` of a pydantic model or dataclass, which still needs ``complete``."""
    is_model = hasattr(cls, "model_rebuild")
    if is_model:
        cls.model_rebuild()  # the annotations may name classes that were defined later
    is_root = getattr(cls, "__pydantic_root_model__", False)
    fields = []
    for name, info in cls.__pydantic_fields__.items():
        key = CONTENT if is_root else name
        fields.append(FieldSpec(name, info.annotation, key, None, model_default(info)))
    if not is_model:
        return ValidatedKind(cls, fields, is_frozen=cls.__dataclass_params__.frozen)
    # The private attributes of a frozen model can still change.
    is_frozen = cls.model_config.get("frozen", False) and not cls.__private_attributes__
    return ModelKind(cls, fields, is_frozen=is_frozen)


class ShownModel:
    """The JSON ``content`` of a model in an argument, written in the format of a result.

    That format has no aliases, and wraps the members of unions, so pydantic cannot read the content
    directly.
    """

    def __init__(self, content: object) -> None:
        self.content: Final[Any] = content


def config_of(cls: type) -> Any:  # noqa: ANN401
    """The configuration of a pydantic model or dataclass. Empty for any other class."""
    return getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", {})


def alias_of(cls: Any, field: str) -> object:  # noqa: ANN401
    """The key under which pydantic looks for a field: an alias, the field's name, or a path."""
    alias = cls.__pydantic_fields__[field].validation_alias
    if alias and config_of(cls).get("validate_by_alias", True):
        return alias
    return field


class ValidatedKind(ObjectKind):
    """The kind of a pydantic dataclass, and the base of the kind of a model."""

    def made(self, loose: Any, *, is_json: bool) -> object:  # noqa: ANN401
        """Convert ``loose`` by pydantic's validation."""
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
        """The model that pydantic's validation makes of ``shown``. Raises if the validation fails.

        Each field is converted first, so that a union's member keeps its class.
        """
        validate = self.cls.__pydantic_validator__.validate_python
        if getattr(self.cls, "__pydantic_root_model__", False):
            return validate(self.parts[0].made(shown.content, is_json=True))
        values = {}
        options = {"strict": False}  # a strict dataclass takes no dict
        for field, part in zip(self.fields, self.parts, strict=True):
            key = alias_of(self.cls, field.name)
            if not isinstance(key, str):  # a path, or a choice of several
                key = field.name
                options["by_name"] = True
            if field.key in shown.content:
                values[key] = made_at(field.key, part, shown.content[field.key], is_json=True)
        return validate(values, **options)


class ModelKind(ValidatedKind):
    """The kind of a pydantic model.

    Besides the fields, a model holds the names of the fields that were set, extra fields, and
    private attributes.
    """

    def __init__(self, cls: type[Any], fields: Sequence[FieldSpec], *, is_frozen: bool) -> None:
        super().__init__(cls, fields, is_frozen=is_frozen)
        self._is_open = cls.model_config.get("extra") == "allow"
        if self._has_setters:  # the setter of a deprecated field raises
            self.assign = set_stored

    def _have_only_fields(self, column: Column) -> bool:  # noqa: ARG002
        """Always false, because each model also records which fields were set."""
        return False

    def _hidden_of(self, value: Any, walk: Walk) -> object:  # noqa: ANN401
        """Encode what a model holds besides its fields, or return UNSET if there is nothing.

        That is the names of the unset fields, and the extra, private and other attributes.
        """
        unset = self._names - value.__pydantic_fields_set__
        extra = value.__pydantic_extra__
        private = value.__pydantic_private__
        takes_extra = extra is not None
        is_overruled = walk.keeps_more and takes_extra != self._is_open
        if not (extra or private or is_overruled) and self._names.issuperset(vars(value)):
            return _only_unset(unset)

        others = self._encoded_others(value, walk)
        if is_overruled:
            walk.has_kept_more = True
            others |= encode_attributes({_EXTRA: {} if takes_extra else None}, walk)
        sorted_private = dict(sorted(private.items())) if private else {}
        hidden = (
            sorted(unset),
            encode_attributes(extra or {}, walk),
            encode_attributes(sorted_private, walk),
            others,
        )
        return encode_unsorted(hidden) if any(hidden) else UNSET

    def unpack(self, column: Column) -> Column:
        """Build the models from decoded structs. A field that is missing counts as not set."""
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
        """Set what pydantic's ``__init__`` sets besides the fields.

        ``hidden`` is what :meth:`_hidden_of` has encoded, if anything. No model works without these
        attributes.
        """
        cls = self.cls
        fields_set = set(self._names)
        extra: dict[str, object] = {}
        has_private = bool(cls.__private_attributes__)
        private = _private_defaults(cls) if has_private else {}
        is_open = self._is_open
        if hidden:
            unset, *parts = _of_model.decode(hidden)
            extra, written, others = (decode_attributes(each) if each else {} for each in parts)
            fields_set = fields_set.difference(unset).union(extra)
            private |= written
            if IS_STATE.get():  # an argument cannot overrule its class
                if _EXTRA in others:
                    is_open = others.pop(_EXTRA) is not None
                is_open = is_open or bool(extra)
            self._add_others(new, others)

        self.assign(new, "__pydantic_fields_set__", fields_set)
        # In a root model, the extra and private attributes are None in the class.
        is_root = cls.__pydantic_root_model__
        if not is_root:
            self.assign(new, _EXTRA, extra if is_open else None)
        if has_private:
            self.assign(new, "__pydantic_private__", private)
        elif not is_root:
            self.assign(new, "__pydantic_private__", None)


def _private_defaults(cls: type[Any]) -> dict[str, object]:
    """New values for the private attributes that have a default."""
    defaults = {}
    for name, attribute in cls.__private_attributes__.items():
        if attribute.default_factory:
            defaults[name] = attribute.default_factory()
        elif type(attribute.default).__name__ != "PydanticUndefinedType":
            defaults[name] = copy.deepcopy(attribute.default)
    return defaults


@lru_cache(maxsize=1024)
def _only_unset(unset: frozenset[str]) -> object:
    """The hidden bytes of a model that only has ``unset`` fields to record.

    Returns UNSET if no field is unset. Cached, because most models of a class have the same bytes.
    """
    return encode_unsorted((sorted(unset), {}, {}, {})) if unset else UNSET
