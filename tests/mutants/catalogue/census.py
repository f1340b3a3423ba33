"""Mutants of the rules by which ``trex listeners`` says that all listeners have a slot."""

from tests.mutants.tree import one

CENSUS = "trex_core/stream/census.py"
PAGES = "voters/server/listener_pages.py"
SURVEY = "src/trex_paxos/health/gather/listener_survey.py"
RULES = "core/stream/test_census.py::test_"
COMMAND = "cli/test_listeners.py::test_"
DOUBT = RULES + "a_doubt_is_no_yes"
LIMITED = COMMAND + "a_limited_reader_sees_only_its_names"

MUTANTS = (
    one(
        "census-namesakes-merge",
        "each process counts",
        CENSUS,
        "key = row.report.name, row.report.instance",
        "key = row.report.name, 0",
        RULES + "each_process_that_any_voter_knows_counts",
    ),
    one(
        "census-forgets",
        "a forgotten listener still counts",
        CENSUS,
        "earlier | newest",
        "newest",
        RULES + "a_forgotten_listener_counts_until_it_leaves",
    ),
    one(
        "census-trusts-silent",
        "a silent listener is no yes",
        CENSUS,
        "listener.is_silent or ",
        "",
        RULES + "an_old_report_is_no_yes",
    ),
    one(
        "census-trusts-old-report",
        "only a new report is a yes",
        CENSUS,
        " or listener.heard_ms < self._began_ms",
        "",
        RULES + "an_old_report_is_no_yes",
    ),
    one(
        "census-all-of-none",
        "no listener is no yes",
        CENSUS,
        "if lists and not self._known:",
        "if False:",
        DOUBT,
    ),
    one(
        "census-short-memory",
        "a restarted voter has lost silent listeners",
        CENSUS,
        "self._began_ms - FORGET_MS_MIN",
        "self._began_ms",
        DOUBT,
    ),
    one(
        "census-one-founder",
        "one new voter may have started late",
        CENSUS,
        "len(founders) > voters",
        "len(founders) > 0",
        DOUBT,
    ),
    one(
        "census-full-roster",
        "a full roster is no yes",
        CENSUS,
        "any(page.is_full",
        "all(page.is_full",
        DOUBT,
    ),
    one(
        "census-ignores-gap",
        "a paused voter has missed reports",
        CENSUS,
        "elif at_ms - self._last_ms > OLD_MS:",
        "elif False:",
        RULES + "a_gap_starts_the_listening_again",
    ),
    one(
        "census-ignores-restart",
        "a restarted cluster is not new",
        SURVEY,
        " and status.boot == 1",
        "",
        COMMAND + "a_restarted_voter_cannot_know",
    ),
    one(
        "census-too-early",
        "each listener gets the time to report",
        PAGES,
        "self._listening.length_ms(now_ms) >= self._roster.heard_all_ms(now_ms)",
        "True",
        COMMAND + "a_voter_must_have_heard_all",
    ),
    one(
        "census-shows-hidden",
        "read rights cut the list",
        PAGES,
        "request.after, prefixes,",
        'request.after, ("",),',
        LIMITED,
    ),
    one(
        "census-all-of-visible",
        "a cut list is no yes",
        PAGES,
        '"" not in prefixes',
        "False",
        LIMITED,
    ),
)
