"""The health of stores: reading their rings, the rules, and the words for operators."""
