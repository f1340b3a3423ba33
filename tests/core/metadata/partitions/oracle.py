"""What "even" and "the fewest moves" mean, by trying all shares. It uses nothing of the product."""

from __future__ import annotations

from fractions import Fraction
from itertools import product
from math import ceil, floor


def even_shares(count, weights):
    """All ways to share ``count`` partitions so that each worker's part is rounded up or down."""
    exact = [Fraction(count * weight, sum(weights.values())) for weight in weights.values()]
    rounded = product(*({floor(part), ceil(part)} for part in exact))
    return [dict(zip(weights, shares, strict=True)) for shares in rounded if sum(shares) == count]


def fewest_moves(count, weights, has):
    """How many of ``count`` partitions must get a new worker, if each worker ``has`` so many."""
    return count - max(
        sum(min(share, has.get(worker, 0)) for worker, share in shares.items())
        for shares in even_shares(count, weights)
    )
