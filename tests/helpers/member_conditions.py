"""Members in every condition, for the tests of what operators see."""

from trex_paxos.core.metadata.commands import MemberJoin, MemberUpdate
from trex_paxos.core.metadata.members.marks import Cause, Marks, with_marks

SINCE_MS = 1_700_000_000_000
ERROR = 'HTTP 500 \x1b[2J[red]"{x}\nmore'
STARTING, OVERDUE, STANDBY, BROKEN = (
    {"down": "stopped", "since_ms": SINCE_MS, "error": f"{cause.value}HTTP 503"}
    for cause in (Cause.STARTING, Cause.OVERDUE, Cause.STANDBY, Cause.BROKEN)
)


def marked(name, command=MemberUpdate, **marks):
    """The command that gives a kept member these marks."""
    made = Marks(grace_ms=120_000, **marks)
    return command(name, state=made.state, attributes=with_marks({}, made))


EVERY_CONDITION = (
    marked("web-1", MemberJoin, lease=7),
    marked("web-2", MemberJoin, down="failing", since_ms=SINCE_MS, error=ERROR, lease=8),
    marked("web-3", MemberJoin, down="silent", since_ms=SINCE_MS),
    marked("web-4", MemberJoin, down="stopped", since_ms=SINCE_MS),
    marked(
        "web-5", MemberJoin, down="stopped", since_ms=SINCE_MS, set_state="draining", set_at_ms=9
    ),
    marked("web-6", MemberJoin, down="silent", since_ms=10**17, set_state="down"),
    MemberJoin("web-7", state="down", attributes={"trex.down": "silent"}),
    MemberJoin("web-8", state="down", attributes={"trex.grace_ms": "", "trex.since_ms": "1e3"}),
    MemberJoin("web-9", state="joining"),
    marked("web-a", MemberJoin, **STARTING),
    marked("web-b", MemberJoin, **OVERDUE),
    marked("web-c", MemberJoin, **STANDBY),
    marked("web-d", MemberJoin, **BROKEN),
    marked("web-e", MemberJoin, **OVERDUE, set_state="draining"),
)
WHYS = [None, "failing", "silent", "stopped", "drained", "set down", "set down", "set down", None]
WHYS += ["starting", "starting", "standby", "failing", "drained"]
