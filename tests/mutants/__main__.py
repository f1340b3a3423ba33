"""All mutants of the real source, each against the test that must notice it; a table of them.

``python -m tests.mutants`` plays all, ``--only WORD ...`` those whose name or file holds one,
and ``--since COMMIT`` those whose source or test has changed, or that are new or edited.
Exit code 0: each was killed. 1: one was not, or its test fails without it. 2: an edit does not fit.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import SimpleQueue

from tests.mutants.catalogue import MUTANTS
from tests.mutants.changed import changed_mutants
from tests.mutants.tree import ROOT, EditError, Mutant, Tree, Verdict, is_of, mutated
from tests.tooling.changes import Changes, UnknownChangesError


def main() -> int:
    """Play, and print."""
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description=__doc__)
    parser.add_argument("--only", nargs="+", default=[""], help="whose name or file holds one")
    parser.add_argument("--since", metavar="COMMIT", help="only those that later changes concern")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="at a time")
    parser.add_argument("--list", action="store_true", help="only say what there is")
    args = parser.parse_args()
    chosen = [
        each
        for each in MUTANTS
        if any(word in each.name or word in each.file for word in args.only)
    ]
    if args.since is not None and chosen:
        try:
            chosen = choose_since(args.since, chosen)
        except UnknownChangesError as error:
            parser.error(str(error))
        if not chosen:
            return 0
    try:
        for mutant in chosen:
            mutated((ROOT / mutant.file).read_text(), mutant)
    except EditError as error:
        print(error, file=sys.stderr)
        return 2
    if args.list:
        for mutant in chosen:
            print(f"{mutant.name:<47}{mutant.file:<36} {mutant.rule}")
        return 0
    return play(chosen, max(1, args.jobs))


def choose_since(commit: str, mutants: Sequence[Mutant]) -> list[Mutant]:
    """Choose those that the changes since ``commit`` concern, and print why."""
    reasons = changed_mutants(mutants, Changes(commit, ROOT))
    print(f"The changes since {commit} concern {len(reasons)} of {len(mutants)} mutants.")
    for reason, count in sorted(Counter(reasons.values()).items()):
        print(f"  {count}, because {reason}", flush=True)
    return list(reasons)


def play(mutants: Sequence[Mutant], jobs: int) -> int:
    """Try each mutant out, ``jobs`` at a time; the exit code."""
    with tempfile.TemporaryDirectory(prefix="trex-mutants-") as folder:
        trees: SimpleQueue[Tree] = SimpleQueue()
        for job in range(jobs):
            trees.put(Tree(Path(folder) / str(job)))

        def pristine(tests: list[str]) -> dict[str, str]:
            tree = trees.get()
            try:
                return tree.pristine(tests)
            finally:
                trees.put(tree)

        def try_out(mutant: Mutant) -> Verdict:
            tree = trees.get()
            try:
                return tree.try_out(mutant)
            finally:
                trees.put(tree)

        with ThreadPoolExecutor(jobs) as pool:
            tests = sorted({mutant.test for mutant in mutants})
            print(f"{len(tests)} tests, first without any mutant", file=sys.stderr, flush=True)
            shares = [tests[job::jobs] for job in range(jobs)]
            wrong: dict[str, str] = {}
            for told in pool.map(pristine, [share for share in shares if share]):
                wrong.update(told)
            for test, why in sorted(wrong.items()):
                print(f"without any mutant: {test}: {why}", file=sys.stderr)
            # A test that fails anyway proves nothing. The other mutants are still worth the run.
            playable = [
                mutant for mutant in mutants if not any(is_of(test, mutant.test) for test in wrong)
            ]
            print(f"{'mutant':<47}{'file':<36} {'outcome':<10}{'seconds':>8}  killed by")
            killed = 0
            for mutant, verdict in zip(playable, pool.map(try_out, playable), strict=True):
                killed += verdict.killed
                print(
                    f"{mutant.name:<47}{mutant.file:<36} {verdict.outcome:<10}"
                    f"{verdict.seconds:>8.1f}  {mutant.test}",
                    flush=True,
                )
                if not verdict.killed:
                    print(f"    it breaks: {mutant.rule}\n    {verdict.words}", flush=True)
    survived = len(playable) - killed
    print(f"{len(playable)} mutants, {killed} killed, {survived} survived")
    if wrong:
        left_out = [mutant.name for mutant in mutants if mutant not in playable]
        print("not tried, because their tests fail without them:", *left_out)
    return 1 if survived or wrong or not mutants else 0


if __name__ == "__main__":
    sys.exit(main())
