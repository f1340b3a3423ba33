"""Tracing a write: it has the same id in the log of each process, and a span in the client."""

from __future__ import annotations

import json
import logging
import os
import subprocess
import sys

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from trex_paxos.client import Rejected
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.runtime.output.logs import event_of, fields_of
from trex_paxos.voters import connect

pytestmark = pytest.mark.anyio
START_S = 60.0


@pytest.fixture(scope="module")
def spans():
    provider, kept = TracerProvider(), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(kept))
    trace.set_tracer_provider(provider)
    return kept


async def test_a_write_has_one_name_everywhere(tmp_path, monkeypatch, caplog, spans):
    monkeypatch.setenv("TREX_LOG_LEVEL", "debug")
    with LocalCluster(tmp_path, voters=3) as cluster:
        cluster.start_voters()
        listener = cluster.start_listener("l")
        with caplog.at_level(logging.DEBUG, "trex.client"):
            async with connect(cluster.config_path, deadline_s=START_S) as client:
                done = await client.put("a", "1")
                with pytest.raises(Rejected):
                    await client.cas("a", 1, "2")
        (answered,) = [
            fields_of(each)
            for each in caplog.records
            if event_of(each) == "client.command.answered" and fields_of(each)["slot"] == done.slot
        ]
        name = answered["command"]
        sent = [each for each in caplog.records if event_of(each) == "client.command.sent"]
        assert name in {fields_of(each)["command"] for each in sent}
        about = rf'"command": "{name}"'
        applied = listener.wait_for_line(rf'"listener\.command\.applied".*{about}', START_S)
        assert json.loads(applied.string)["slot"] == done.slot
        for voter in cluster.voter_ids:
            cluster.voter(voter).wait_for_line(rf'"voter\.command\.applied".*{about}', START_S)
        leaders = [
            voter
            for voter in cluster.voter_ids
            if f'"voter.command.proposed", "voter": {voter}, "command": "{name}"'
            in cluster.voter(voter).output
        ]
        assert len(leaders) == 1
    written = [span for span in spans.get_finished_spans() if span.name == "trex.write"]
    assert dict(written[0].attributes)["trex.slot"] == done.slot
    assert dict(written[0].attributes)["trex.command"] == name


@pytest.mark.parametrize("provider", [None, "sdk_tracer_provider"])
def test_opentelemetry_is_imported_only_if_a_provider_may_be_set(provider):
    program = (
        "import sys; from trex_paxos.client.driver.tracing import tracer_in_use; "
        "print(tracer_in_use() is not None, 'opentelemetry' in sys.modules)"
    )
    env = {**os.environ, **({"OTEL_PYTHON_TRACER_PROVIDER": provider} if provider else {})}
    printed = subprocess.check_output([sys.executable, "-c", program], env=env, text=True)
    assert printed.split() == [str(provider is not None)] * 2
