"""Mutants of the rules in ``dashboard/admin/`` that keep private keys out of images."""

from tests.mutants.tree import one

RULES = "dashboard/admin/ignore_rules.py"
TEST = "dashboard/admin/test_ignore_files.py::test_"
RULE = "an image gets only the keys that the user has named"

MUTANTS = (
    one(
        "image-rule-before-any-negation",
        RULE,
        RULES,
        "not is_by_chance and ",
        "",
        TEST + "a_rule_goes_after_any_other_negation",
    ),
    one(
        "image-rule-always-moved",
        RULE,
        RULES,
        "if admitting(moved, key)",
        "if False",
        TEST + "the_rule_of_0_9_0_is_moved_unless_that_lets_the_admins_key_in",
    ),
)
