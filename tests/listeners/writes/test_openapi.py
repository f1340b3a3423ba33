"""The writes conform to the OpenAPI document, for any request."""

from __future__ import annotations

import anyio
import pytest
import schemathesis
from openapi_spec_validator import validate
from schemathesis import GenerationMode

from tests.listeners.writes.random_requests import ask
from tests.listeners.writes.served import PATIENT_S
from trex_paxos.listeners.http.generators import for_generators
from trex_paxos.listeners.http.operation_ids import OPERATION_IDS

pytestmark = pytest.mark.anyio


def check(port: int) -> None:
    schema = schemathesis.openapi.from_url(f"http://127.0.0.1:{port}/v1/openapi.json")
    operations = [found.ok() for found in schema.get_all_operations()]
    writes = [each for each in operations if each.method != "get" and each.path != "/v1/sql"]
    assert len(writes) == 17
    statuses = [status for each in writes for mode in GenerationMode for status in ask(each, mode)]
    assert len(statuses) > 60 and set(statuses) >= {200, 400, 404}
    then = [{"put": {"key": "a", "value": "1"}}, {"get": {"key": "a"}}, {"get": {"key": "none"}}]
    case = schema["/v1/txn"]["POST"].Case(body={"then": then}, query={"wait": f"{PATIENT_S}s"})
    assert case.call_and_validate().status_code == 200


@pytest.mark.filterwarnings("ignore:Do not use the `random` module")  # the voter does, meanwhile
async def test_each_answer_to_a_write_is_what_the_document_promises(web):
    await anyio.to_thread.run_sync(check, web.address)


async def test_the_document_is_valid_and_its_defaults_are_accepted(web):
    document = (await web.get("openapi.json")).json
    validate(document)
    operations = [each for path in document["paths"].values() for each in path.values()]
    unused = set(OPERATION_IDS.values()) - {each["operationId"] for each in operations}
    assert unused <= {"callService"}, "this cluster runs no service"
    parameters = [each for operation in operations for each in operation["parameters"]]
    headers = [each["schema"] for each in parameters if each["in"] == "header"]
    assert headers and not any("default" in each for each in headers)
    assert (await web.put("config/a", b"1", if_match="")).status == 400


def test_a_method_of_a_service_keeps_its_name_as_its_id():
    paths = {
        path: {"post": {"operationId": "getKey"}} for path in ("/v1/own", "/v1/service/getKey")
    }
    made = for_generators({"paths": paths, "components": {"schemas": {}}})["paths"]
    assert [each["post"]["operationId"] for each in made.values()] == ["getKeyOfTrex", "getKey"]
