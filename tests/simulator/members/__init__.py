"""The shipped holders of members and the leader's controller, under faults, in virtual time.

The clock, the network and the processes are those of ``tests.partitions.simulation``. The rules:

1. No two processes hold one id.
2. No member is marked silent or removed while its lease lives, nor removed within its grace time.
3. A drain is never lost.
4. When the faults have ended, exactly the members that serve are up.
5. The log is then quiet.
6. An outage of all voters alone takes nobody out.
"""
