"""Mutants of the signs of work that ``may-stop`` asks for."""

from tests.mutants.tree import one

SHOWING = "add_ons/node/core/showing.py"
OF_THE_PART = "core/node/test_showing.py::test_"
OVER_HTTP = "add_ons/node/http/test_may_stop.py::test_an_open_request_for_work_is_no_sign_of_work"

MUTANTS = (
    one(
        "may-stop-label-before-question",
        "an answer is only for the question before the label was loaded",
        SHOWING,
        "KeyPut(key, str(self.checked), row.lease)",
        "KeyPut(key, str(question.slot), row.lease)",
        f"{OF_THE_PART}an_answer_follows_a_label_that_was_loaded_after_the_question",
    ),
    one(
        "may-stop-any-label",
        "a node with another label does not answer",
        SHOWING,
        "me.show_label(outcome, self.lease)",
        "pass",
        f"{OF_THE_PART}a_store_that_does_not_work_gives_no_answer",
    ),
    one(
        "may-stop-open-request",
        "an open request for work is no sign of work",
        "add_ons/node/http/work.py",
        "case actions.LoadLabel() if part is self._showing:",
        "case actions.LoadLabel() if False:",
        OVER_HTTP,
    ),
    one(
        "may-stop-http-unasked",
        "a node over HTTP must answer",
        "trex_core/metadata/nodes/notes.py",
        "not member.node.listens or view.carries_stamps(member)",
        "view.carries_stamps(member)",
        "core/metadata/nodes/test_node_rows.py::"
        "test_an_older_node_without_stamps_is_asked_to_show_work_only_if_it_has_no_listener",
    ),
)
