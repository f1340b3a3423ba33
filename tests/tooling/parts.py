"""The parts of the project, and what ``just full --since`` runs when one has changed.

Files are named by patterns of ``fnmatch``, in which ``*`` also matches a slash.
"""

from __future__ import annotations

from typing import NamedTuple


class Part(NamedTuple):
    files: tuple[str, ...]
    """A file belongs to the first part that matches it."""
    stories: tuple[str, ...] = ()
    """Files of tests, below ``tests/``."""
    soak: tuple[str, ...] = ()
    """Parts of ``just soak short``, such as simulators."""
    recipes: tuple[str, ...] = ()
    """Other recipes of the full run."""


CORE = ("trex_core/*",)
RUNTIME = (
    "src/trex_paxos/runtime/*",
    "src/trex_paxos/client/deliveries.py",
    "src/trex_paxos/client/kept_leases.py",
    *(f"src/trex_paxos/{name}.py" for name in ("__init__", "add_ons", "commands", "moved")),
)
DEPENDENCIES = ("pyproject.toml", ".ci/constraints.txt")
TABLE_OF_FORMATS = "docs/internals/formats.md"
FORMATS = (
    TABLE_OF_FORMATS,  # a new format gets a row there
    "voters/storage/*",
    "listeners/store/file.py",
    "listeners/store/schema.py",
    "dashboard/recording.py",
    "*/agent/handover.py",
    "src/trex_paxos/moved.py",
    "src/trex_paxos/engine/connection.py",
    "src/trex_paxos/engine/file_format.py",
    "src/trex_paxos/engine/lock_file.py",
    "src/trex_paxos/engine/sqlite.py",
    "add_ons/service/calls/kept_calls.py",
    "add_ons/service/snapshots/pieces.py",
    "add_ons/service/values/*",
)
"""The code outside of the core that lays out stored files and messages."""
UNDER_ALL_PARTS = {
    "the core's code": CORE,
    "the code that all processes share": RUNTIME,
    "a format": FORMATS,
    "a dependency": DEPENDENCIES,
}

PAXOS = ("paxos", "locks", "spares", "parts", "stalls", "recoveries", "rebuilt")
SICKNESS = ("sickness", "two-faults", "overload", "overload-lasting")
CLIENTS = ("fleets", "members", "plans")
CLUSTERS = (
    "package/*",
    "doors/*",
    "e2e/test_*",
    "e2e/faults/*",
    "e2e/fleet/*",
    "e2e/laptops/*",
    "e2e/operations/*",
    "e2e/recovery/*",
    "e2e/runbooks/*",
    "e2e/security/*",
    "e2e/stream/*",
)
"""The stories of whole clusters."""
AGENTS = (
    "*agent*",
    "*render*",
    "*dns*",
    "sdk/*",
    "e2e/docs/test_authority_life.py",
    "e2e/docs/test_fleet_*",
    "e2e/docs/test_proxy_*",
    "e2e/faults/test_stalled_log.py",
    "e2e/operations/test_upgrade_*",
    "e2e/stream/test_overflow.py",
)
"""The stories that run an agent, or render a file."""
TOOLS = ("dashboard/*", "cli/*", "health/*", "admin/*")
PAGES = (
    "e2e/docs/test_pages.py",
    "tooling/manual/test_generated.py",
    "tooling/manual/test_website.py",
)
HTTP_PAGES = ("e2e/docs/test_http_manual.py", "e2e/stream/test_http.py", *PAGES)

PARTS = {
    "agent": Part(("*/agent/*",), AGENTS, ("members",)),
    "voters": Part(
        ("voters/*", "src/trex_paxos/client/*"),
        (
            "voters/*",
            "client/*",
            "simulation/*",
            "adversary/*",
            "linear/*",
            "*/writes/*",
            "*agent*",
            *CLUSTERS,
        ),
        (*PAXOS, *SICKNESS, *CLIENTS, "staleness", "nodes", "partitions", "flood", "linear"),
    ),
    "listeners": Part(
        ("listeners/*", "src/trex_paxos/metrics.py"),
        ("listeners/*", "*/listener/*", "*/http/*", *AGENTS, *CLUSTERS),
        ("paxos", "staleness", "flood"),
        ("test-lowest",),
    ),
    "the operator's tools": Part(
        (*TOOLS, *(f"{top}/{each}" for top in ("src/trex_paxos", "tests") for each in TOOLS)),
        (*TOOLS, "*/tools/*", "*agent*", "e2e/docs/*", *CLUSTERS),
    ),
    "engine": Part(
        ("src/trex_paxos/engine/*", "packaging/engine/*", "tests/core/engine/simulation/*"),
        ("*engine*",),
        (
            "engines",
            "engines-careless",
            "engines-diverged",
            "engines-busy",
            "engines-overload",
            "engines-overload-lasting",
        ),
    ),
    "testing": Part(("src/trex_paxos/testing/*",), ("*testing/*", "engine/*")),
    "node": Part(
        ("add_ons/node/*", "tests/add_ons/node/simulation/*"),
        ("add_ons/node/*", "core/node/*"),
        ("nodes",),
        ("coverage",),
    ),
    "partitions": Part(
        ("add_ons/partitions/*", "tests/add_ons/partitions/simulation/*"),
        ("add_ons/partitions/*", "e2e/docs/test_workers.py"),
        ("partitions", "stacks"),
        ("coverage",),
    ),
    "service": Part(("add_ons/service/*",), ("add_ons/service/*",)),
    "etcd": Part(("add_ons/etcd/*",), ("add_ons/etcd/*",), (), ("coverage",)),
    "the core's tests": Part(("tests/core/*",), ("core/*",)),
    "the simulator": Part(
        ("tests/simulator/*", "tests/simulate/*", "tests/voters/chaos.py"),
        ("simulation/*",),
        (*PAXOS, *SICKNESS, *CLIENTS, "staleness"),
    ),
    "the model search": Part(("tests/search/*",), (), ("search",)),
    "the fuzzer": Part(("tests/fuzz/*",), ("fuzz/test_fuzz.py",), ("fuzz",)),
    "the adversary": Part(("tests/adversary/*",), ("*adversary*",), ("flood",)),
    "the checker of histories": Part(("tests/linear/*",), ("*linear*",), ("linear",)),
    "the lowest libraries": Part(("tests/tooling/lowest.py",), recipes=("test-lowest",)),
    "new environments": Part(
        ("tests/tooling/pythons.py",), recipes=("test-image-python", "test-readme")
    ),
    "the packages for JavaScript and Go": Part(
        ("sdk/*", "tests/sdk/*"),
        ("sdk/*", "*javascript*", "*example*", "*/test_mixed_holders.py", *HTTP_PAGES),
    ),
    "the manual": Part(
        ("docs/*", "examples/*", "README.md"),
        ("e2e/docs/*", "e2e/runbooks/*", "*guide*", "*manual*", "*example*", "sdk/*", *PAGES),
    ),
    "the files to deploy": Part(
        ("deploy/*", "src/trex_paxos/version.py"),
        (
            "deploy/*",
            "package/test_install.py",
            "e2e/docs/test_install_page.py",
            "e2e/docs/test_recovery_commands.py",
            "e2e/docs/test_production.py",
            "e2e/operations/test_kubernetes.py",
            "e2e/operations/test_monitoring.py",
        ),
        recipes=("test-image-python",),
    ),
    "the benchmarks": Part(("benchmarks/*",), ("*benchmark*", *PAGES)),
    "other pages": Part(("*.md",), PAGES),
    "what the gate checks": Part(
        # The core and pyproject.toml come here if no code and no dependency has changed.
        (
            *(*CORE, *RUNTIME, "pyproject.toml", "importlinter.toml"),
            *("tests/mutants/*", "tests/released/*", "*/times.txt"),
        )
    ),
}
