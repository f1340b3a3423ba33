"""The tables of metrics in ``docs/monitoring.md`` and ``docs/add-ons/metrics.md``."""

from trex_paxos.agent.dns.reports import METRICS as DNS
from trex_paxos.agent.port import AGENT_METRICS
from trex_paxos.core.monitoring.metrics import CLIENT, ETCD, LISTENER, RINGS, SERVICE, VOTER

PARTITIONS = [each for each in LISTENER if each.name.startswith("trex_partitions")]


def _row(metric) -> str:
    name = f"{metric.name}{{{metric.label}}}" if metric.label else metric.name
    mark = " (histogram)" if metric.kind == "histogram" else ""
    return f"| `{name}`{mark} | {metric.text} |\n"


def _tables(*groups) -> str:
    return "\n".join(
        f"| metric of {who} | meaning |\n| --- | --- |\n{''.join(map(_row, metrics))}"
        for who, metrics in groups
    )


def tables() -> str:
    """The metrics of the backbone as Markdown. Those with the same row are listed once."""
    shared = set(map(_row, VOTER)) & set(map(_row, LISTENER))
    listener = [each for each in LISTENER if each not in PARTITIONS]
    return _tables(
        ("voters and listeners", [each for each in VOTER if _row(each) in shared]),
        ("a voter", [each for each in VOTER if _row(each) not in shared]),
        ("a listener", [each for each in listener if _row(each) not in shared]),
        ("an agent", (*AGENT_METRICS, *DNS)),
        ("a program that calls `export_metrics`", CLIENT),
    )


def add_on_tables() -> str:
    """The metrics of the add-ons as Markdown."""
    return _tables(
        ("a voter with a service", SERVICE),
        ("a listener, for each group of workers", PARTITIONS),
        ("a listener, for each ring of nodes", RINGS),
        ("a listener with `--etcd`", ETCD),
    )
