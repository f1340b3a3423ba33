"""Mutants of the rules in ``src/trex_paxos/admin/`` that keep private keys out of images."""

from tests.mutants.tree import one

RULES = "src/trex_paxos/admin/ignore_rules.py"
TEST = "admin/test_ignore_files.py::test_"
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
    one(
        "image-stars-stay-in-one-folder",
        RULE,
        RULES,
        " or _may_admit(line, file)",
        "",
        TEST + "two_stars_inside_a_name_let_no_key_in_after_an_exception",
    ),
    one(
        "image-search-ends-at-a-submodule",
        RULE,
        "src/trex_paxos/admin/ignore_files.py",
        " and not _is_submodule(root)",
        "",
        TEST + "the_search_goes_on_above_a_submodule[ops]",
    ),
)
