"""Each logger gives its reasons to a program with ordinary logging, and the manual names it."""

import logging
import re

from tests.helpers.product import ROOT, sources
from trex_paxos.runtime.output.logs import LOGGERS, log_event


def test_each_logger_of_the_source_gives_its_fields(caplog):
    names = set()
    for path in sources():
        source = path.read_text()
        names.update(re.findall(r'getLogger\("(trex[\w.]*)"\)', source))
        names.update(f"trex.listener.{each}" for each in re.findall(r'getChild\("(\w+)"', source))
    assert {"trex.listener", "trex.listener.keys"} <= names <= set(LOGGERS)
    for name in LOGGERS:
        log_event(logging.getLogger(name), logging.ERROR, "disk.write.failed", {"why": "100%\n"})
    assert caplog.messages == [r"disk.write.failed why=100%\n"] * len(LOGGERS)


def test_one_table_names_all_loggers():
    table = (ROOT / "docs" / "monitoring.md").read_text().partition("| logger |")[2]
    named, parent = {"trex"}, ""
    for name in re.findall("`(.+?)`", table.partition("\n\n")[0]):
        if name.startswith("."):
            named.add(parent + name)
        else:
            named.add(parent := name)
    assert named == set(LOGGERS)
