"""Why members are down, in SQL: ``core.metadata.members.conditions`` as a view of ``members``.

Any writer may have put anything into the attributes, so no value may fail a query.
"""

from __future__ import annotations

from trex_paxos.core.metadata.members import marks
from trex_paxos.core.metadata.members.conditions import BY_STATE, LATEST_MS


def _mark(name: str) -> str:
    return f"(marks->>'/{name}')"


def _number(name: str) -> str:
    return f"TRY_CAST(regexp_extract({_mark(name)}, '^[0-9]+$') AS BIGINT)"


def _has_cause(cause: marks.Cause) -> str:
    error = _mark(marks.ERROR)
    is_stopped = f"{_mark(marks.DOWN)} = 'stopped'"
    return f"{is_stopped} AND {error} <> '' AND starts_with({error}, '{cause.value}')"


def member_health_view(members: str) -> str:
    """The statement that makes the view. ``members`` is a query for the ordinary members, each
    with its ring."""
    return f"""CREATE OR REPLACE VIEW main.member_health AS
    WITH marked AS (
        SELECT ring, id, state, CASE
            WHEN state IN ('down', 'draining') AND json_exists(attributes, '/{marks.GRACE}')
            THEN attributes END AS marks,
            coalesce(nullif({_number(marks.SET_AT)}, 0), {_number(marks.SINCE)}) AS since_ms
        FROM ({members})
    )
    SELECT ring, id, state,
        CASE
            WHEN state = 'draining' THEN '{BY_STATE["draining"]}'
            WHEN state <> 'down' THEN NULL
            WHEN {_mark(marks.SET_STATE)} IN ('joining', 'draining', 'down')
                THEN '{BY_STATE["down"]}'
            WHEN {_has_cause(marks.Cause.BROKEN)} THEN 'failing'
            WHEN {_has_cause(marks.Cause.STANDBY)} THEN 'standby'
            WHEN {_has_cause(marks.Cause.STARTING)} THEN 'starting'
            WHEN {_mark(marks.DOWN)} IN ('stopped', 'silent', 'failing') THEN {_mark(marks.DOWN)}
            ELSE '{BY_STATE["down"]}'
        END AS why,
        epoch_ms(if(since_ms > 0 AND since_ms < {LATEST_MS}, since_ms, NULL)) AS since,
        nullif({_mark(marks.ERROR)}, '') AS error
    FROM marked ORDER BY ring, id"""  # noqa: S608
