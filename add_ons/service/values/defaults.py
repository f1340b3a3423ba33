"""The defaults of fields, as each library for classes with fields declares them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeAlias

Default: TypeAlias = Callable[[Any], object] | None
"""A function that creates a field's default, given an object that has the earlier fields.

None if the field has no default.
"""


def constant_default(value: object) -> Default:
    """A default that is always ``value``, as a function of the object that gets the default."""
    return lambda _: value


def field_default(field: Any, missing: object) -> Default:  # noqa: ANN401
    """The default of a dataclass's or struct's field, or None if the field has none.

    ``missing`` is the library's marker for "no default".
    """
    if field.default_factory is not missing:
        return lambda _: field.default_factory()
    return None if field.default is missing else constant_default(field.default)


def attrs_default(default: Any) -> Default:  # noqa: ANN401
    """The default of an attrs attribute, given the attribute's ``default``.

    The result is a function of the object, or None if the attribute has no default.
    """
    if hasattr(default, "takes_self"):  # an attrs.Factory
        return default.factory if default.takes_self else lambda _: default.factory()
    if repr(default) == "NOTHING":  # attrs is not imported, so the marker is known by name
        return None
    return constant_default(default)


def model_default(info: Any) -> Default:  # noqa: ANN401
    """The default of a pydantic field, given the field's ``FieldInfo``.

    The result is a function of the model, or None if the field is required.
    """

    def default(new: object) -> object:
        before = getattr(new, "__dict__", {})  # a factory may ask for the earlier fields
        return info.get_default(call_default_factory=True, validated_data=before)

    return None if info.is_required() else default
