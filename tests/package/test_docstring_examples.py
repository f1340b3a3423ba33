"""Runs every example in a docstring: the indented block after "For example:" and a blank line.

An example shows a result with ``assert``. It runs in an empty directory, and TREX_CONFIG names a
running cluster of three voters that holds no data. Without importing them, it may use TRex's public
names, a few modules such as ``uuid``, and these objects:

- ``client``: a client of that cluster.
- ``listener``: a ready listener with a store. The cluster then has the member ``web-1``.
- ``cluster``: a test cluster of three voters, which is the example's own to break.
- ``Counter``: the state machine of the engine's guide.
- ``voter``: a running engine that replicates a ``Counter``.

The objects are async if the example awaits something, and blocking otherwise. If the example names
``cluster.toml``, that file describes a stopped cluster of one voter. That voter is formatted,
unless the example calls ``format_voter`` itself.
If it calls ``watch``, TREX_VIA names a listener's HTTP port.
"""

from __future__ import annotations

import ast
import asyncio
import inspect
import os
import re
import textwrap
import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing, suppress
from pathlib import Path

import anyio
import pytest

import trex_paxos
from tests.client.watch.ports import Ports
from tests.tooling.manual import reference
from tests.tooling.manual.reference import EXAMPLE
from trex_paxos import engine, listeners, testing, voters
from trex_paxos.admin.cluster_init import cluster_file
from trex_paxos.admin.ports import PortBlock
from trex_paxos.client.rings import BlockingRings
from trex_paxos.runtime.aio.loop_thread import LoopThread
from trex_paxos.testing.certificates import make_timeless_authority
from trex_paxos.testing.cluster import JOURNAL, TIMING
from trex_paxos.voters import do, when

PACKAGE = Path(trex_paxos.__file__).parent
CODE = re.compile(r"\n\n {4}|>>>|```")
RESULT_IN_COMMENT = re.compile(
    r"""  # (?:[-=]>|prints\b|["'\[{(]|(?:\d+|True|False|None)$)""", re.MULTILINE
)
MODULES = {each.__name__: each for each in (anyio, asyncio, threading, time, uuid)}
DEADLINE_S = 30


def texts(node: ast.AST, name: str) -> Iterator[tuple[str, str]]:
    """Every string below ``node``, with the name of the definition that it belongs to. This also
    finds the docstring of an attribute, and one that is passed to a wrapper."""
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield name, inspect.cleandoc(node.value)
    if isinstance(node, ast.ClassDef | reference.Function):
        name = f"{name}.{node.name}"
    for child in ast.iter_child_nodes(node):
        yield from texts(child, name)


def find_examples() -> Iterator[tuple[str, str]]:
    """The name and the code of each example in the whole package."""
    for directory, _, files in sorted(os.walk(PACKAGE, followlinks=True)):
        for path in sorted(Path(directory, each) for each in files if each.endswith(".py")):
            if "example:" in (source := path.read_text()):
                module = ".".join(path.relative_to(PACKAGE).with_suffix("").parts)
                for name, text in texts(ast.parse(source), module):
                    yield from ((name, textwrap.dedent(code)) for code in EXAMPLE.findall(text))


EXAMPLES = list(find_examples())


class Counter:
    total = 0

    def apply(self, _slot, command):
        self.total += int(command)
        return b"%d" % self.total

    def query(self, _query):
        return b"%d" % self.total

    def snapshot(self):
        return [b"%d" % self.total]

    def restore(self, data):
        self.total = int(data)


class Example:
    """The compiled code of an example. It records which of its assertions have run."""

    def __init__(self, source: str) -> None:
        tree = ast.parse(source)
        self.unchecked = set()
        for node in ast.walk(tree):
            if isinstance(node, ast.Assert):
                self.unchecked.add(line := ast.unparse(node))
                node.msg = ast.Constant(line)
                note = ast.Call(ast.Name("_checked", ast.Load()), [ast.Constant(line)], [])
                node.test = ast.BoolOp(ast.Or(), [note, node.test])
        ast.fix_missing_locations(tree)
        self.code = compile(tree, "<example>", "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        found = [node for node in ast.walk(tree) if isinstance(node, ast.Name)]
        assigned = {node.id for node in found if isinstance(node.ctx, ast.Store)}
        self.needs = {node.id for node in found} - assigned
        self.names = MODULES | {"do": do, "when": when, "Counter": Counter}
        self.names["_checked"] = self.unchecked.discard
        for module in (testing, engine, listeners, voters, trex_paxos):
            self.names |= {name: getattr(module, name) for name in self.needs & {*module.__all__}}

    def openers(self, stack: ExitStack, *, is_async: bool) -> dict:
        """For each object that the example needs, a function that opens it."""

        def form(module, name):
            return getattr(module, name if is_async else f"{name}_blocking")

        def voter():
            storage = stack.enter_context(engine.FileStorage("running-voter"))
            engine.format_storage(storage, uuid.uuid4(), voter=1, voters=[1])
            network = engine.MemoryNetwork().endpoint(1)
            return form(engine, "open_engine")(Counter(), storage, network)

        known = {
            "client": form(trex_paxos, "connect"),
            "listener": lambda: form(trex_paxos, "open_listener")(name="router", directory="store"),
            "cluster": lambda: form(testing, "open_cluster")(3),
            "voter": voter,
        }
        return {name: opener for name, opener in known.items() if name in self.needs}

    def run(self, stack: ExitStack) -> None:
        if self.code.co_flags & inspect.CO_COROUTINE:
            anyio.run(self._run_async, self.openers(stack, is_async=True))
            return
        for name, opener in self.openers(stack, is_async=False).items():
            self.names[name] = stack.enter_context(opener())
        if "listener" in self.needs:
            self.names["listener"].wait_ready(DEADLINE_S)
        exec(self.code, self.names)

    async def _run_async(self, openers: dict) -> None:
        async with AsyncExitStack() as stack:
            for name, opener in openers.items():
                self.names[name] = await stack.enter_async_context(opener())
            if "listener" in self.needs:
                await self.names["listener"].wait_ready(DEADLINE_S)
            with anyio.fail_after(DEADLINE_S):
                await eval(self.code, self.names)


def write_new_cluster(path: Path, ports: PortBlock) -> None:
    settings = {"mode": "unicast", "timing": TIMING, "journal": JOURNAL}
    path.write_text(cluster_file("example", ["127.0.0.1"], ports.ports, **settings))
    config, base = trex_paxos.read_cluster(path)
    make_timeless_authority(base, config)


@asynccontextmanager
async def http_port(cluster):
    async with AsyncExitStack() as stack:
        ports = Ports(cluster, None, stack)
        yield await ports.serve("http", None)


@pytest.fixture(scope="module")
def shared():
    """The cluster that all examples share, and a client of it."""
    with testing.open_cluster_blocking(3) as cluster:
        yield cluster, cluster.client()


@pytest.fixture
def run(shared, tmp_path, monkeypatch):
    """A function that runs an example. Afterwards, the example's data is removed."""
    cluster, admin = shared
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TREX_CONFIG", str(cluster.config_path))
    monkeypatch.delenv("TREX_CREDENTIALS", raising=False)
    own_keys = {entry.key for entry in admin.list("")}

    def run(source: str) -> None:
        assert not RESULT_IN_COMMENT.search(source), "show a result with assert, which is checked"
        example = Example(source)
        if "listener" in example.needs:
            admin.join("web-1", address="10.0.0.7:8000")
        with ExitStack() as stack:
            if '"cluster.toml"' in source:
                ports = stack.enter_context(closing(PortBlock()))
                write_new_cluster(tmp_path / "cluster.toml", ports)
                if "format_voter" not in example.needs:
                    voters.format_voter("cluster.toml", 1)
            if ".watch(" in source:
                port = stack.enter_context(closing(LoopThread("port", lambda: http_port(cluster))))
                monkeypatch.setenv("TREX_VIA", port.value)
            example.run(stack)
        assert not example.unchecked, "an assertion never ran"

    yield run
    for lease in admin.leases():
        with suppress(voters.Rejected):  # it has just expired
            admin.revoke(lease.id)
    for member in admin.members():
        admin.leave(member.id)
    for ring in admin.rings.list():
        if ring.name not in {"", "default"}:
            admin.rings.delete(ring.name)
    for entry in admin.list(""):
        if entry.key not in own_keys:
            admin.delete(entry.key)


@pytest.mark.parametrize("source", [pytest.param(code, id=name) for name, code in EXAMPLES])
def test_the_example_runs(source, run):
    run(source)


@pytest.mark.parametrize(
    "source",
    [
        pytest.param(textwrap.dedent(code), id=f"{owner.__name__}.{name}")
        for owner in (voters.BlockingClient, BlockingRings)
        for name, method in vars(owner).items()
        if hasattr(method, "__wrapped__")
        for code in EXAMPLE.findall(inspect.getdoc(method))
    ],
)
def test_a_blocking_method_inherits_an_example_that_suits_it(source, run):
    assert not Example(source).code.co_flags & inspect.CO_COROUTINE
    run(source)


def test_all_code_in_a_public_docstring_is_an_example_that_is_run():
    found = {code for _, code in EXAMPLES}
    for entry, title in reference.titles().items():
        for each in (entry, *reference.members(entry)):
            assert set(map(textwrap.dedent, EXAMPLE.findall(each.doc))) <= found
            assert not CODE.search(EXAMPLE.sub("", each.doc)), (
                f'{title}, {each.name}: put "For example:" and a blank line before indented code'
            )


def test_the_reference_shows_each_example_unchanged_as_a_block_of_code():
    page = reference.reference()
    docs = [each.doc for entry in reference.titles() for each in (entry, *reference.members(entry))]
    examples = [textwrap.dedent(code) for doc in docs for code in EXAMPLE.findall(doc)]
    assert examples
    for code in examples:
        assert f"example:\n\n```py\n{code}\n```\n" in page


@pytest.mark.parametrize(
    ("source", "error"),
    [
        ('assert client.get("a") == 1', "assert client.get"),
        ('assert await client.get("a") == 1', "assert await client.get"),
        ("for member in client.members():\n    assert member.id", "never ran"),
        ('print(client.get("a"))  # "on"', "show a result with assert"),
    ],
)
def test_a_wrong_or_unchecked_result_fails(source, error, run):
    with pytest.raises(AssertionError, match=error):
        run(source)


@pytest.mark.parametrize("number", [1, 2])
def test_an_example_sees_no_data_of_the_one_before(number, run):
    run(
        "assert not (client.get('a') or client.members() or client.leases())\n"
        f"client.put('a', '{number}', lease=client.grant(60_000).slot)\n"
        "client.cas('b', 0, '1')\n"
        "client.rings.create('cache', prefix='cache-')\n"
        "client.join('cache-1')"
    )
