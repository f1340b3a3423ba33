"""The health rules, which are pure functions that turn facts about a cluster into findings.

There is one module for each subject. Start reading at ``rules``, which lists all the rules.
"""
