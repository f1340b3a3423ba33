"""The shipped holders of members and the leader's controller, under faults, in virtual time.

The clock, the network and the processes are those of ``tests.add_ons.partitions.simulation``.
The rules:

- MS1. No two processes hold one id.
- MS2. No member is marked silent or removed while its lease lives, nor removed within its grace
  time.
- MS3. A drain is never lost, and any client can end it.
- MS4. When the faults have ended, exactly the members that serve are up.
- MS5. The log is then quiet.
- MS6. An outage of all voters alone takes nobody out.
- MS7. A check runs by its settings.
- MS8. A strict member is never suspect, so it gets requests only while it is up.
- MS9. At rest, a member whose port is closed is not suspect. After any other error it is, if it has
  once passed.
- MS10. At rest, the tools can tell why a member is down: also that it has not come up for minutes.
- MS11. A total silence removes nobody for 15 minutes, nor for 20 s after a member has returned.
- MS12. A member's error follows the cause, at most once a minute.
"""
