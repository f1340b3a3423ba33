"""The engine: one voter whose storage, network and clock are the caller's.

``engine`` has the public class, and ``node`` connects the parts to the algorithm. The code cites
the engine's promises where it keeps them:

P1  All work that is given out may be done at once, in any order. No message leaves before the first
    write of a start is stored. That write replaces all records, because what is readable may not
    be durable.
P2  Storage is a bounded list of opaque records. Damage, gaps, repeats, a wrong order and foreign
    records are refused. No records is an error.
P3  Identities are never reused. Sessions, reads and their replies name voter, incarnation and boot.
    A joining voter founds no cluster.
P4  The network may lose, repeat, delay and reorder messages. Damaged or foreign ones are dropped.
P5  A command changes the state at most once, a query is linearizable, and an error is true.
P6  Voters and leadership change on request, but never to voters that cannot serve.
P7  After a fatal error, every call raises it. A halted engine first marks its records.
P8  All voters have one first state and one history. A voter that did not found the cluster copies
    that state. A voter that has the first slot stores nothing of another history.
P9  A storage that has gone back in time halts its own voter once that is certain, and never
    answers with the results of an earlier start.
"""
