"""The health of groups of workers: the rules, and the words for operators."""
