"""The key `history` of an agent's file."""

import pytest

from tests.helpers.command import Ran
from trex_paxos.agent.reading import read_settings
from trex_paxos.listeners.options import ListenerOptions, store_limits


@pytest.mark.parametrize(
    ("line", "history"),
    [("", "auto"), ("history = 500", 500), ('history = "1GiB"', "1GiB"), ('history="all"', "all")],
)
def test_it_means_what_a_listener_takes(tmp_path, line, history):
    (tmp_path / "a.toml").write_text(f'store = "store"\n{line}')
    (tmp_path / "b.toml").write_text('name = "read-later"')
    read = read_settings(tmp_path).history
    assert store_limits(ListenerOptions(history=read)) == store_limits(
        ListenerOptions(history=history)
    )


@pytest.mark.full
@pytest.mark.parametrize(("line", "rows"), [("", 3), ('history = "none"', 0)])
def test_a_new_agent_fetches_the_old_log_unless_it_is_none(machine, trex_client, line, rows):
    for value in "abc":
        trex_client.put("color", value)
    machine.write("store", f'store = "store"\n{line}')
    machine.start()
    machine.until(lambda: machine.status()["ring"]["slot"])

    def count(table):
        query = f"SELECT count(*) AS n FROM {table} WHERE key = 'color'"
        return Ran("sql", "--dir", str(machine.files / "store"), "--json", query).rows

    assert (count("config"), count("history")) == ([{"n": 1}], [{"n": rows}])
