"""TRex's TLS contexts in a process that has injected the real ``truststore``."""

import sys

import pytest

from tests.helpers.readme import run_block

PROGRAM = """
import ssl, sys, anyio, truststore

if sys.argv[1] == "first":
    truststore.inject_into_ssl()

import uvloop
from trex_paxos.engine.shared_key import contexts
from trex_paxos.testing import open_cluster

truststore.inject_into_ssl()
truststore.SSLContext.wrap_bio = lambda *_, **__: sys.exit("a connection has used truststore")

async def write():
    async with open_cluster() as cluster:
        client = await cluster.client(deadline_s=60)
        await client.put("a", "b")

for use_uvloop in (False, True):
    anyio.run(write, backend_options={"use_uvloop": use_uvloop})
for context, is_server in zip(contexts(["k" * 32]), (False, True)):
    context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), is_server)
    assert isinstance(context, ssl.SSLContext)
    assert context.verify_mode == ssl.CERT_REQUIRED
    assert context.minimum_version == ssl.TLSVersion.TLSv1_3
"""


@pytest.mark.parametrize("injected", ["first", "last"])
def test_no_connection_loads_the_systems_authorities(injected, tmp_path):
    pytest.importorskip("truststore")
    (tmp_path / "program.py").write_text(PROGRAM)
    run_block(f"{sys.executable} program.py {injected}", tmp_path)
