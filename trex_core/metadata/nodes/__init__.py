"""Feature level 7: the nodes of a data store. They are members that go down instead of leaving.

A node is *current* if it has every acknowledged write of its ranges. *m* is the fewest current
owners that a write needs. A node is *live* while it has a lease. A *plan* changes the ring in
steps, so that data is copied first. A node begins a new *epoch* whenever it begins to copy, and a
*source* is an owner to copy from. A *stamp* goes with each message between nodes, and says how new
the sender's view of the ring is.

The modules here cite these rules (docs/internals/protocol.md):

- ST1. Silence moves nothing. The ring changes only by plans.
- ST2. A write goes to every live owner, and to the owners that a plan adds. The write is
  acknowledged only if all have stored it in their present epoch, *m* owners are current, and the
  writer's lease is surely held.
- ST3. A read is answered by an owner that is current in its own view, and surely holds its lease.
- ST4. A node copies in a new epoch, after the live nodes without stamps have seen that epoch begin.
- ST5. The source of a range is one of the *m* owners that were current last, if it has its data.
- ST6. Without a source nothing goes on, unless an operator accepts the loss.
- ST7. A dead node is removed by a plan. A ring may be set to begin that plan by itself.
- ST8. A plan finishes only if each range that it moves has *m* current owners afterwards.
- ST9. A node that loses ranges by a plan does not rely on the lease alone to answer for them.

Feature level 8 adds these, for programs that carry stamps:

- ST10. Each request carries the sender's stamp. An answer carries the newest stamp that the
  answering node knows after storing or reading.
- ST11. In place of the lease of ST2 and ST3: all live owners have answered, and none with a stamp
  that the sender's view lacks.
- ST12. A node that copies sends the stamp of its epoch to the source, before the source reads.
- ST13. A write first asks all live owners for their versions, by ST11, and takes a greater version.
- ST14. An owner that fails a write which *m* others answer is reported, and taken out of the writes
  if that fault still lasts. Any other complaint is only shown.
- ST15. Data that the ring does not know is never served, copied or deleted.
- ST16. A node that cannot catch up with a peer's stamp reports itself down. An idle node asks a
  peer.
- ST17. A read also asks the next owner after a short time, and asks a silent owner last.

Start with ``view``, which describes one ring of nodes as of a slot. ``transitions`` is the state
machine's part. The other modules decide from a view. ``node.core`` is the machine that a node's
process runs, and is built on these modules.
"""
