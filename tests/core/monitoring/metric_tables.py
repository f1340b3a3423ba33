"""The tables of metrics in ``docs/monitoring.md``."""

from trex_paxos.agent.dns.reports import METRICS as DNS
from trex_paxos.agent.port import AGENT_METRICS
from trex_paxos.core.monitoring.metrics import CLIENT, ETCD, LISTENER, RINGS, SERVICE, VOTER


def tables() -> str:
    """All metrics as Markdown."""
    parts = []
    for who, metrics in (
        ("voter", VOTER),
        ("voter with a service", SERVICE),
        ("listener", LISTENER),
        ("listener, for each ring of nodes", RINGS),
        ("listener with `--etcd`", ETCD),
        ("listener in an agent", AGENT_METRICS),
        ("listener in an agent with `[dns]`", DNS),
        ("program that calls `export_metrics`", CLIENT),
    ):
        rows = [f"| metric of a {who} | kind | meaning |", "| --- | --- | --- |"]
        for each in metrics:
            name = f"{each.name}{{{each.label}}}" if each.label else each.name
            rows.append(f"| `{name}` | {each.kind} | {each.text} |")
        parts.append("\n".join(rows))
    return "\n\n".join(parts) + "\n"
