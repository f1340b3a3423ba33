"""Random requests that the OpenAPI document allows, or does not."""

from __future__ import annotations

from hypothesis import HealthCheck, Phase, given, settings
from schemathesis import GenerationMode
from schemathesis.specs.openapi.checks import negative_data_rejection, positive_data_acceptance

from tests.listeners.writes.served import PATIENT_S

CASES = 5
"""For each operation, valid and invalid ones."""


def ask(operation, mode: GenerationMode) -> list[int]:
    """Ask what the document allows, or what it does not. Returns the statuses."""
    statuses = []

    @settings(
        max_examples=CASES,
        deadline=None,
        database=None,
        derandomize=True,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(case=operation.as_strategy(mode, query={"wait": f"{PATIENT_S}s"}))
    def one(case):
        answer, excluded = case.call(), [positive_data_acceptance]
        if answer.status_code == 412 and "If-Match does not contain an ETag" in answer.text:
            excluded.append(negative_data_rejection)  # it was refused before its body was read
        case.validate_response(answer, excluded_checks=excluded)
        # The document cannot say which bodies, and which settings of a ring, make sense.
        has_rules = case.body or "txn" in case.path or "config/ring" in answer.request.url
        if mode is GenerationMode.POSITIVE and not has_rules:
            assert answer.status_code != 400, answer.text
        statuses.append(answer.status_code)

    one()
    return statuses
