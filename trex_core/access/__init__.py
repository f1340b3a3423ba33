"""Decides what the holder of a certificate may do, using roles and permissions.

A certificate names its holder and one role. A writer's certificate may also list the prefixes of
the keys, member ids and locks that the writer may change, and may allow the writer to receive the
stream. A reader's or writer's certificate may list the prefixes that the holder may read (see
``reading``). All of this is encoded in one URI among the certificate's subject alternative names
(:func:`uri_of`). The URI includes the cluster id, so a certificate for another cluster is rejected
even if both clusters have the same certificate authority (CA)::

    trex://713aebdd2d7f3b65187def30e59a5205/writer/billing?prefix=app%2Fbilling%2F&read=app%2F

=========  =====================================================================================
role       may
=========  =====================================================================================
reader     read state and status
writer     all that a reader may; submit commands, open and close sessions, renew leases
listener   read state and status; receive the stream, download missed slots
admin      all that a writer and a listener may; change the cluster's own keys, which begin with
           ``trex/``; hand leadership over, have snapshots written
voter      exchange messages with voters; all that a listener may; while it has a seat, all that a
           writer may
=========  =====================================================================================

A *service* is a user's replicated class. Calling one of its queries counts as a read, and calling
one of its commands counts as submitting a command. A certificate that is limited to prefixes may
call neither, because TRex cannot know what a method reads or changes.

This package is pure. TLS proves who holds a certificate, and callers check the validity period.
Start reading with ``grants``, then ``roles``. ``outside`` has the trust rules for external CAs.
"""

from trex_paxos.core.access.grants import (
    NAME_CHARS_MAX,
    PREFIX_CHARS_MAX,
    PREFIXES_MAX,
    RESERVED_PREFIX,
    REVOKED_KEY,
    ROLES,
    SCHEME,
    Grant,
    Holder,
    Role,
    cut,
    grant_of,
    holder_of,
    issue_command,
    may_read,
    revoked_in,
    revoked_serials,
    revoked_text,
    uri_of,
    voter_name,
    voter_of,
    why_no_stream,
    why_not_voter,
    why_unreadable,
)
from trex_paxos.core.access.roles import GUARDED_PREFIXES, Names, nothing_named, why_denied

__all__ = [
    "GUARDED_PREFIXES",
    "NAME_CHARS_MAX",
    "PREFIXES_MAX",
    "PREFIX_CHARS_MAX",
    "RESERVED_PREFIX",
    "REVOKED_KEY",
    "ROLES",
    "SCHEME",
    "Grant",
    "Holder",
    "Names",
    "Role",
    "cut",
    "grant_of",
    "holder_of",
    "issue_command",
    "may_read",
    "nothing_named",
    "revoked_in",
    "revoked_serials",
    "revoked_text",
    "uri_of",
    "voter_name",
    "voter_of",
    "why_denied",
    "why_no_stream",
    "why_not_voter",
    "why_unreadable",
]
