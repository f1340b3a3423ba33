"""Durations as people write them, such as ``30s`` or ``2m``, in files and on command lines."""

import re
from contextlib import suppress
from typing import Any, Final

SECONDS_MAX: Final = 10**9
UNITS_S: Final = {"ms": 0.001, "": 1, "s": 1, "m": 60, "h": 3600, "d": 86400}
_OTHER_NUMBERS: Final = {"speed": None, "days": "d", "remove_after_s": "s", "report_after_ms": "ms"}
"""The unit of a bare number, by the parameter's name; None if it is not a duration. Apart from
these, every parameter that takes a ``float`` is in seconds, and no other is a duration."""


def seconds_in(text: str) -> float:
    """The seconds in a time such as "2m". Raises ``ValueError``."""
    match = re.fullmatch(r"(\d+(?:\.\d+)?)(ms|[smhd]?)", text)
    if match is None or (seconds := float(match[1]) * UNITS_S[match[2]]) >= SECONDS_MAX:
        raise ValueError(f"{text!r} is not a valid duration. Use a value such as 30s, 2m or 1h")
    return seconds


def accept_units(parameter: Any, refusal: type[Exception]) -> None:  # noqa: ANN401 - typer's
    """If a command's ``parameter`` is a duration, let it take a value such as "2m" too. Typer gets
    the number in the parameter's own unit, and checks it as it would check a bare number. Other
    text raises ``refusal``, which is passed in because clients use this module without typer."""
    is_float = parameter.type_descriptor.validation_annotation is float
    if (unit := _OTHER_NUMBERS.get(parameter.name, "s" if is_float else None)) is None:
        return
    process = parameter.process_value

    def process_duration(ctx: Any, value: object) -> object:  # noqa: ANN401 - likewise
        if isinstance(value, str) and not _is_number(value):
            try:
                number = f"{seconds_in(value) / UNITS_S[unit]:.15g}"
            except ValueError as error:
                raise refusal(str(error)) from None
            if not is_float and not number.isdigit():
                raise refusal(f"{value!r} is {number}{unit}, but it must be a whole number")
            value = number
        return process(ctx, value)

    parameter.process_value = process_duration
    parameter.metavar = parameter.metavar or "TIME"


def _is_number(text: str) -> bool:
    with suppress(ValueError):
        float(text)
        return True
    return False
