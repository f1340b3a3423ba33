"""The writes conform to the OpenAPI document, for any request."""

from __future__ import annotations

import anyio
import pytest
import schemathesis
from schemathesis import GenerationMode

from tests.writes.random_requests import ask
from tests.writes.served import PATIENT_S

pytestmark = pytest.mark.anyio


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


@pytest.mark.filterwarnings("ignore:Do not use the `random` module")  # the voter does, meanwhile
async def test_each_answer_to_a_write_is_what_the_document_promises(web):
    await anyio.to_thread.run_sync(check, web.address)
