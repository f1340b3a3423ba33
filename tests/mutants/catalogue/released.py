"""Mutants that each remove one kind of thing that a release has offered."""

from tests.mutants.tree import one

CONFIG = "src/trex_paxos/cli/commands/config.py"
GONE = "released/test_released.py::test_nothing_that_was_released_is_gone"

MUTANTS = (
    one(
        "pinned-method-is-gone",
        "a public Python name stays",
        "src/trex_paxos/client/blocking.py",
        "    hand_over = blocking(Client.hand_over)\n",
        "",
        f"{GONE}[python]",
    ),
    one(
        "pinned-parameter-is-renamed",
        "a parameter of a public method keeps its name",
        "dashboard/local.py",
        "    def wait(self, timeout_s: float) -> int:\n",
        "    def wait(self, seconds: float) -> int:\n        timeout_s = seconds\n",
        f"{GONE}[python]",
    ),
    one(
        "pinned-command-is-gone",
        "a command stays",
        "src/trex_paxos/cli/__main__.py",
        '@app.command("version", cls=Subcommand, hidden=True)\n',
        "",
        f"{GONE}[programs]",
    ),
    one(
        "pinned-flag-is-renamed",
        "a flag stays",
        CONFIG,
        '            "--raw",\n',
        '            "--plain",\n',
        f"{GONE}[programs]",
    ),
    one(
        "pinned-variable-of-a-flag-is-gone",
        "the environment variable of a flag stays",
        CONFIG,
        '            envvar="TREX_RAW",\n',
        "",
        f"{GONE}[programs]",
    ),
    one(
        "pinned-variable-is-not-read",
        "an environment variable that the library reads stays",
        "src/trex_paxos/client/watch/addresses.py",
        'os.environ.get(VARIABLE, "").split()',
        "[]",
        f"{GONE}[programs]",
    ),
    one(
        "pinned-route-is-gone",
        "an HTTP route stays",
        "src/trex_paxos/runtime/http/monitor.py",
        '            Route("/livez", self.livez),\n',
        "",
        f"{GONE}[listener]",
    ),
    one(
        "pinned-key-of-a-command-is-renamed",
        "a JSON key stays in its command, even if other commands have such a key",
        "src/trex_paxos/cli/commands/cluster.py",
        'committed = "fixed" if call.as_json',
        'committed = "slot" if call.as_json',
        f"{GONE}[voters]",
    ),
    one(
        "pinned-key-of-a-route-is-renamed",
        "a JSON key of an HTTP answer stays",
        "listeners/http/responses.py",
        "    lag: int\n",
        '    lag: int = msgspec.field(name="behind")\n',
        f"{GONE}[listener]",
    ),
    one(
        "pinned-column-is-renamed",
        "an SQL column stays",
        "listeners/store/schema.py",
        "count(*) FILTER (owns) AS ranges,",
        "count(*) FILTER (owns) AS owned,",
        f"{GONE}[listener]",
    ),
    one(
        "pinned-metric-is-not-emitted",
        "a metric is still emitted, and not only defined",
        "trex_core/monitoring/metrics.py",
        "        lambda v, _: v.stuck_queries,\n",
        "        lambda v, _: None,\n",
        f"{GONE}[listener]",
    ),
)
