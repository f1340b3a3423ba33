"""The writes conform to the OpenAPI document, for any request."""

from __future__ import annotations

import anyio
import pytest
import schemathesis
from hypothesis import HealthCheck, Phase, given, settings
from schemathesis import GenerationMode
from schemathesis.specs.openapi.checks import negative_data_rejection, positive_data_acceptance

from tests.writes.served import PATIENT_S

pytestmark = pytest.mark.anyio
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
        if answer.status_code == 412 and "If-Match has no ETag" in answer.text:
            excluded.append(negative_data_rejection)  # it was refused before its body was read
        case.validate_response(answer, excluded_checks=excluded)
        # The document cannot say which bodies, and which settings of a ring, make sense.
        has_rules = case.body or "txn" in case.path or "config/ring" in answer.request.url
        if mode is GenerationMode.POSITIVE and not has_rules:
            assert answer.status_code != 400, answer.text
        statuses.append(answer.status_code)

    one()
    return statuses


def check(port: int) -> None:
    schema = schemathesis.openapi.from_url(f"http://127.0.0.1:{port}/v1/openapi.json")
    operations = [found.ok() for found in schema.get_all_operations()]
    writes = [each for each in operations if each.method != "get" and each.path != "/v1/sql"]
    assert len(writes) == 13
    statuses = [status for each in writes for mode in GenerationMode for status in ask(each, mode)]
    assert len(statuses) > 60 and set(statuses) >= {200, 400, 404}
    then = [{"put": {"key": "a", "value": "1"}}, {"get": {"key": "a"}}, {"get": {"key": "none"}}]
    case = schema["/v1/txn"]["POST"].Case(body={"then": then}, query={"wait": f"{PATIENT_S}s"})
    assert case.call_and_validate().status_code == 200


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Do not use the `random` module")  # the voter does, meanwhile
async def test_each_answer_to_a_write_is_what_the_document_promises(web):
    await anyio.to_thread.run_sync(check, web.address)
