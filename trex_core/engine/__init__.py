"""The engine: a complete voter whose storage, network and clock are supplied by the caller.

``engine`` has the public class, and ``node`` connects the other modules to the Paxos algorithm. An
*instance* is one run of an engine, from when it starts until it stops. A *founder* is one of a
cluster's initial voters.

The engine makes the following guarantees. The code cites each by its tag where it is enforced:

P1  The caller may do all the work that it has taken at once, in any order. After a start, no
    message leaves before the first write is stored. That write replaces all records, because
    records that are readable may not be durable.
P2  Storage is a bounded list of opaque records. Damage, gaps, repeats, a wrong order and foreign
    records are refused. So is an empty list.
P3  Identities are never reused. Sessions, reads and their replies name voter, incarnation and boot.
    A joining voter founds no cluster.
P4  The network may lose, repeat, delay and reorder messages. Damaged or foreign ones are dropped.
P5  A command changes the state at most once, and a query is linearizable. An error says correctly
    whether the command may have run.
P6  Voters and leadership change on request, but never to voters that cannot serve.
P7  After a fatal error, every call raises it. An engine that halts first stores a halt record.
P8  All voters have one first state and one history. A voter that did not found the cluster copies
    that state. A voter that has the first slot stores nothing of another history.
P9  A voter whose storage has gone back in time halts once that is certain. It never answers with
    the results of an earlier instance.
P10 A close leaves no command to replay. A replay that gives other results than before fails the
    start, or is reported if the caller accepts it.
P11 A local query sees only committed commands, and only at a voter of a founded cluster.
P12 A divergence that was found stays with the states: through restarts, and in their copies. It
    ends only when the states are found equal, or one of them has left the cluster. A voter warns if
    it copies a state from which it differed, or if only equal snapshots ended the divergence.
P13 A voter rejects commands and linearizable queries while it differs from a majority that has
    reported that it agrees within itself, also after a restart. It still does everything else.

A divergence clears without a repair only when the voters' snapshots become identical and their last
1,024 results match.
"""
