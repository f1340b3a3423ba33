"""Every decoder keeps its word: of whatever it is fed, it raises what it says and nothing else.

A slice of what ``python -m tests.fuzz`` runs for hours; which decoders there are, and what may
leave each, stands in ``tests/fuzz/decoders.py``.
"""

from __future__ import annotations

import ast
import subprocess
import sys

import pytest

from tests.fuzz.decoders import DECODERS, BrokenWordError, Decoder, outcomes
from tests.helpers.product import ROOT, sources

pytestmark = pytest.mark.computes

CASES = 1500
TOTALS = {
    "voters.gateway": "whatever comes is answered, or closes the connection",
    "sql.request": "whatever comes is answered, or closes the connection",
    "dashboard.sqltext": "a line that is no query is none",
    "watch.failure": "what is no error of a listener is an empty one",
    "listeners.source": "whatever comes is counted",
    "node.report": "a report that cannot be read still counts as one",
    "node.wait_note": "a note that cannot be read counts as none",
    "partitions.record": "a record that cannot be read counts as none",
    "node.version": "a text that is no version counts as none",
}
"""Those whose answer to bad input is no exception that the table of outcomes could show."""


@pytest.mark.filterwarnings("ignore:.*serial number")  # of cryptography, for a spoilt certificate
@pytest.mark.parametrize("name", DECODERS)
def test_nothing_else_is_raised(name):
    came_to = outcomes(name, range(CASES))
    assert came_to["taken"] >= CASES / 100, f"the cases reach nothing: {came_to}"
    if name not in TOTALS:
        assert len(came_to) > 1, f"nothing is refused: {came_to}"


def test_a_decoder_that_breaks_its_word_is_caught(monkeypatch):
    def decode(data):
        return data[5]

    monkeypatch.setitem(DECODERS, "bad", Decoder((ValueError,), lambda _: b"abc", decode))
    with pytest.raises(BrokenWordError, match=r"bad: IndexError: .*--only bad --case 3"):
        outcomes("bad", [3])


def test_one_that_believes_a_length_is_caught_and_the_table_is_told():
    """The command bounds its memory, which a test in this process must not."""
    done = subprocess.run(
        [sys.executable, "-m", "tests.fuzz", "--cases", "60"],
        capture_output=True, text=True, cwd=ROOT, timeout=200,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    *rows, last = done.stdout.splitlines()[1:]
    assert [row.split()[0] for row in rows] == list(DECODERS)
    assert last.startswith(f"{60 * len(DECODERS)} cases, 0 failures")


KNOWN = {
    # who decodes -> the decoders that try it; or why none need be
    "trex_core/wire/frames.py": "wire.",
    "trex_core/metadata/commands.py": "metadata.",
    "trex_core/metadata/calls.py": "calls.",
    "add_ons/service/values/codec.py": "service.",
    **{
        f"add_ons/service/values/{name}.py": "service."
        for name in (
            "containers",
            "hashes",
            "kinds",
            "models",
            "objects",
            "packing",
            "unions",
            "untyped",
        )
    },
    "voters/storage/results.py": None,  # entries of a fixed size, each with a checksum
    "add_ons/service/calls/meaning.py": None,  # what its own voter wrote
    "add_ons/service/calls/origin.py": "service.",
    "add_ons/service/snapshots/pieces.py": "service.",
    "add_ons/service/snapshots/objects/table.py": "objects.",
    "add_ons/service/calls/kept_calls.py": "objects.",
    "add_ons/service/snapshots/changes/typed_values.py": "objects.",
    "add_ons/service/snapshots/processes.py": None,  # what its own fork sent
    "add_ons/service/snapshots/verify/record.py": None,  # the same
    "src/trex_paxos/runtime/interpreter/code_fingerprint.py": None,  # what its own voter wrote
    "add_ons/service/values/constraints.py": "service.",
    "add_ons/service/values/steps.py": "service.",
    "add_ons/service/values/zones.py": "objects.",
    "add_ons/service/dumps/showing.py": "dumps.dump",
    "add_ons/service/shards/machine.py": "shards.",
    "add_ons/service/dumps/checking.py": "dumps.load",
    "add_ons/service/dumps/dumping.py": "dumps.dump",
    "add_ons/service/shards/groups.py": None,  # the result of a request, from a voter by TLS
    "trex_core/metadata/encoding.py": "metadata.state_from",
    "trex_core/metadata/open_lists.py": "metadata.decode_question",
    "trex_core/metadata/plans.py": "metadata.plan_of",
    "trex_core/metadata/nodes/faults.py": "node.report",
    "trex_core/metadata/nodes/notes.py": "node.wait_note",
    "trex_core/metadata/partitions/layout.py": "partitions.record",
    "add_ons/node/core/stamps.py": "node.request",
    "trex_core/metadata/rings/ring.py": None,  # words of a digest of its own
    "trex_core/sessions.py": "sessions.",
    "trex_core/wire/messages.py": "messages.",
    "trex_core/eras.py": "eras.",
    "trex_core/seed.py": "seed.",
    "trex_core/seed_format.py": "seed.",
    "src/trex_paxos/testing/certificates.py": None,  # files that it has just made
    "src/trex_paxos/runtime/http/certificates.py": "ports.foreigner_of",
    "src/trex_paxos/runtime/http/users.py": "ports.read_users",
    "src/trex_paxos/runtime/http/validity.py": None,  # the certificate that the operator has named
    "src/trex_paxos/runtime/http/ruled_callers.py": None,  # a certificate that TLS has verified
    "trex_core/snapshot.py": "snapshot.",
    "trex_core/chain.py": "journal.survey",
    "trex_core/access/grants.py": "access.",
    "trex_core/access/chains.py": "outside.certificate",
    "trex_core/access/hiding.py": "outside.",
    "trex_core/access/issuers.py": "outside.",
    "trex_core/access/outside.py": "outside.parse_rule",
    "trex_core/access/outside_certificates.py": "outside.",
    "listeners/source/key_fetcher.py": "keys.GivenKeys",
    "trex_core/engine/messages.py": "engine.envelope",
    "trex_core/engine/records.py": "engine.records",
    "trex_core/engine/leading.py": None,  # the owner of a session, which a leader has packed
    "trex_core/engine/commands.py": None,  # the same
    "trex_core/engine/results.py": None,  # as many whole numbers as a checked record holds
    "src/trex_paxos/engine/file_format.py": "engine.file",
    "src/trex_paxos/engine/lock_file.py": None,  # two numbers with a checksum
    "src/trex_paxos/engine/connection.py": None,  # three fields of a fixed size, after TLS
    "trex_core/cluster.py": "cluster.",
    "src/trex_paxos/runtime/output/logs.py": None,  # lines that its own child writes
    "src/trex_paxos/runtime/system/portable.py": None,  # the user of a socket, from the kernel
    "src/trex_paxos/runtime/net/sockets.py": None,  # the list of interfaces, from the kernel
    "add_ons/service/snapshots/sqlite_pages.py": None,  # what SQLite has just serialised
    "add_ons/etcd/wire/mapping.py": "etcd.",
    "add_ons/etcd/wire/http2/connection.py": "etcd.http2",
    "add_ons/etcd/wire/http2/headers.py": "etcd.http2",
    "voters/config.py": "voters.decode_setup",
    "src/trex_paxos/client/watch/http_port.py": "watch.event",
    "src/trex_paxos/client/watch/etcd_port.py": "watch.line",
    "src/trex_paxos/client/watch/exchange.py": "watch.failure",
    "voters/storage/segments.py": "journal.",
    "voters/net/archive_channel.py": None,  # lines that its own voter writes
    "src/trex_paxos/client/driver/admin.py": None,  # a decoded reply, from a voter by TLS
    "src/trex_paxos/client/driver/driver.py": None,  # the same
    "src/trex_paxos/client/driver/arguments.py": None,  # what it has just encoded itself
    "listeners/sql/queries.py": None,  # the tree that DuckDB's parser made of a query
    "listeners/sql/unix_socket.py": "sql.",
    "listeners/store/load.py": None,  # what it wrote itself, in a database with checksums
    "listeners/http/parameters.py": "http.",
    "listeners/http/queries.py": None,  # what its own listener answers
    "listeners/children/callers.py": None,  # a certificate that TLS has verified
    "listeners/children/launcher.py": None,  # what its own listener gives it
    "src/trex_paxos/runtime/identity/credentials.py": None,  # the operator's own certificate
    "trex_core/monitoring/vitals.py": None,  # lines that its own voter or listener writes
    "src/trex_paxos/admin/authority.py": None,  # the operator's files, read by access.holder_of
    "src/trex_paxos/cli/keyfiles/formats.py": None,  # the same: what `trex config apply` is given
    "src/trex_paxos/cli/keyfiles/consul_etcd.py": None,  # and `trex config import`
    "add_ons/etcd/importer/source.py": None,  # and the etcd that the operator names to it
    "add_ons/etcd/importer/target.py": None,  # its own record, from a voter by TLS
    "src/trex_paxos/client/txnfile.py": "http.txn",
    "listeners/writes/holders.py": None,  # an error that its own process has encoded
    "listeners/writes/orders.py": None,  # a body that the route's own decoder has taken
    "src/trex_paxos/agent/render/sources.py": None,  # from the listener that the user names
    "src/trex_paxos/agent/render/parsing.py": None,  # tests/agent/render/test_filters.py
    "src/trex_paxos/agent/dns/answers.py": None,  # tests/agent/dns/test_bad_input.py
    "src/trex_paxos/agent/dns/wire.py": None,  # the same
    "src/trex_paxos/agent/reading.py": None,  # the operator's own file
    "src/trex_paxos/agent/control.py": None,  # lines of a socket that only its own user can reach
    "src/trex_paxos/agent/life.py": None,  # the same
    "src/trex_paxos/agent/handover.py": None,  # what its own process has passed on
    "src/trex_paxos/agent/following.py": None,  # its own file, which is ignored if it is damaged
    "src/trex_paxos/agent/failed_start.py": None,  # the same
    "src/trex_paxos/agent/render/target.py": None,  # the same
    "dashboard/past_events.py": None,  # a row of its own listener's store
    "add_ons/node/http/tickets.py": "http.ticket",
    "add_ons/node/http/caller.py": None,  # an error that its own service has encoded
    "add_ons/service/listener/http_calls.py": None,  # a result, from a voter by TLS
    "src/trex_paxos/cli/commands/sql.py": None,  # JSON that its own listener made
    "add_ons/service/cli/call.py": None,  # the result of a call, from a voter by TLS
    "add_ons/service/testing/determinism.py": None,  # what its own children write
    "add_ons/service/testing/replay.py": None,  # the job that its own parent writes
    "dashboard/sql_text.py": "dashboard.sqltext",
    "src/trex_paxos/cli/importers/conftool.py": "dashboard.conftool",
    "dashboard/recording.py": "dashboard.recording",
    "src/trex_paxos/health/gather/neighbours.py": None,  # the kernel's answer
    "src/trex_paxos/cli/demo/scenario.py": None,  # lines of its own children
}
FORMATS = {"msgpack", "json", "toml"}  # of msgspec
CALLS = {"Decoder", "loads", "unpack", "unpack_from", "load_pem_x509_certificate",
         "load_der_x509_certificate", "load_pem_private_key"}  # fmt: skip


def decodes(source: str) -> bool:
    """Whether a module calls what turns bytes into values."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute | ast.Name):
            func = node.func
            name = func.attr if isinstance(func, ast.Attribute) else func.id
            of = func.value if isinstance(func, ast.Attribute) else None
            direct = name == "decode" and isinstance(of, ast.Attribute) and of.attr in FORMATS
            if name in CALLS or direct:
                return True
    return False


def test_no_module_decodes_that_is_not_listed():
    found = {str(path.relative_to(ROOT)) for path in sources() if decodes(path.read_text())}
    assert found == set(KNOWN), "add a decoder to tests/fuzz/decoders.py, then its module here"
    for module, prefix in KNOWN.items():
        assert prefix is None or any(name.startswith(prefix) for name in DECODERS), module
