"""Mutants of a node or a gateway whose listener has diverged."""

from tests.mutants.tree import one

_NODE = "add_ons/node/"
_RULE = "a diverged node or gateway does not rely on its ring"
_TESTS = "add_ons/node/test_diverged.py::test_"
_ANSWERS = "a_node_answers_no_request_and_ends_none"
_DIES_OF = {"write-counts-as-unsent": "NotCurrent"}

MUTANTS = tuple(
    one(f"diverged-{name}", _RULE, _NODE + file, old, new, _TESTS + test, _DIES_OF.get(name, ""))
    for name, file, old, new, test in (
        (
            "gateway-sends",
            "requests.py",
            "if self._divergence:",
            "if False:",
            "it_sends_nothing_and_names_no_owner",
        ),
        (
            "write-counts-as-unsent",
            "requests.py",
            "Write) and self._machine.version:",
            "Write) and False:",
            "a_write_that_was_sent_is_not_acknowledged",
        ),
        (
            "node-begins-answer",
            "position.py",
            "self.sound_view()\n            return me.begin(",
            "self.view\n            return me.begin(",
            _ANSWERS,
        ),
        (
            "node-ends-answer",
            "position.py",
            "me.end(self.sound_view(),",
            "me.end(self.view,",
            _ANSWERS,
        ),
        ("node-ends-read", "position.py", "            self.sound_view()\n", "", _ANSWERS),
        (
            "node-stays-up",
            "work.py",
            "position.me.give_up(DIVERGED)",
            "pass",
            "a_node_steps_down_and_returns_only_when_it_agrees_again",
        ),
        (
            "node-works-on",
            "work.py",
            "if position.divergence and part is not machine.fitness:",
            "if False:",
            "a_node_does_no_other_work",
        ),
    )
)
