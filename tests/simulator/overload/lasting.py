"""A lasting overload: twice the capacity, in writes whose callers give up at their deadline."""

from __future__ import annotations

from itertools import cycle

from tests.simulator.overload.trial import FILLER, SETTLE_S, STEP_S, Trial, Write

LASTING_S = 40.0
JUDGED_S = 10.0
"""Only the answers in this last part count."""
IN_TIME_SHARE_MIN = 0.8
"""Of the writes that the link can carry, at least this part is answered in time."""


class LastingTrial(Trial):
    """Judges the answers in time. The cluster checks that no write runs that "did not run"."""

    def overload(self) -> Trial:
        """Run the overload, and then wait for the end of every write."""
        scene, cluster = self._scene, self._cluster
        self._start()
        value = FILLER * (scene.value_bytes // len(FILLER))
        writes: list[Write] = []
        deadlines_s = cycle(scene.deadlines_s)
        for step in range(round(LASTING_S / STEP_S)):
            while len(writes) < 2 * scene.values_per_s * step * STEP_S:
                writes.append(Write(value, cluster.now_s(), cluster.now_s() + next(deadlines_s)))
                cluster.submit(writes[-1])
            cluster.step()
        since_s = cluster.now_s() - JUDGED_S
        in_time = sum(since_s < (each.answered_s or 0) <= each.ends_s for each in writes)
        share = in_time / JUDGED_S / scene.values_per_s
        problem = f"writes are answered in time at {share:.0%} of the capacity"
        self._judge("in time", share, share >= IN_TIME_SHARE_MIN, problem)
        cluster.finish(cluster.now_s() + SETTLE_S)
        return self
