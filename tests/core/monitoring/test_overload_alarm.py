"""What an operator is told of an overloaded voter."""

from trex_paxos.core.monitoring.alarms import overload_advice, overload_words
from trex_paxos.core.wire.messages import Overload


def test_the_alarm_names_the_work_and_its_source_in_one_line():
    assert overload_words(Overload(1200, "reads", "web\n1")) == (
        r"is overloaded by too many reads, most of them from the certificate 'web\n1'. "
        "Requests refused or delayed in the last minute: 1,200"
    )


def test_too_many_connections_need_other_advice_than_too_many_requests():
    assert "limit on open files" in overload_advice(Overload(1, "connections", "web"))
    for kind in ("reads", "writes", "requests"):
        assert "Slow down or stop" in overload_advice(Overload(1, kind, "web"))
