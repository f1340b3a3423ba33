"""Finding out which of the records of earlier imports belongs to this etcd. A record is a key in
the cluster that says what an import has written.

The cluster id does not tell, because all etcds with default flags have the same id. Nor does the
address. So a record counts only if etcd's data shows that the record was made from this etcd. In
doubt, the import begins a new record. The import then owns no key, and destroys no key without the
user's consent.
"""

from __future__ import annotations

from typing import Final

from trex_paxos.client import Client
from trex_paxos.etcd.importer.reading import EtcdCopy, add_to_content, digest_of, pages
from trex_paxos.etcd.importer.source import EtcdError, EtcdSource
from trex_paxos.etcd.importer.target import EtcdTarget

_COMPACTED: Final = "required revision has been compacted"
_NOT_REACHED: Final = "required revision is a future revision"


async def target_of(client: Client, source: EtcdSource, copy: EtcdCopy) -> EtcdTarget:
    """The cluster's current state, with the record of what earlier imports from this etcd wrote, or
    else with an empty record."""
    number = 0
    while True:
        target = EtcdTarget(client, copy.cluster_id, number)
        await target.read()
        if not target.revision or await _is_recorded(source, copy, target):
            return target
        number += 1


async def _is_recorded(source: EtcdSource, copy: EtcdCopy, target: EtcdTarget) -> bool:
    if (target.revision, target.content) == (copy.revision, copy.content):
        return True
    try:
        return await _held_the_same(source, target)
    except EtcdError as error:
        if error.refusal.endswith(_NOT_REACHED):
            return False
        if error.refusal.endswith(_COMPACTED):
            return target.address in ("", copy.address) and _has_most_keys(copy, target)
        raise


async def _held_the_same(source: EtcdSource, target: EtcdTarget) -> bool:
    """True if the earlier import that ``target`` records came from this etcd: etcd's data at the
    revision of that import equals what the import read."""
    content, unseen = 0, target.own_keys()
    async for page in pages(source, target.revision):
        for each in page:
            content = add_to_content(content, each)
            found = unseen.get(each.key)
            # A run that has not finished may have left older values.
            if found and (not target.equal_revision or found.digest == digest_of(each.value)):
                del unseen[each.key]
    # A record of version 0.3.0 has no ``content``, so compare the keys that the import wrote.
    return content == target.content if target.content else not unseen


def _has_most_keys(copy: EtcdCopy, target: EtcdTarget) -> bool:
    """True if most of the keys that an earlier import wrote have been in etcd since the revision
    that it read, and some have not changed. Keys on leases come and go, so they count only if there
    are no other keys.
    """
    own = target.own_keys()
    lasting = {key: each for key, each in own.items() if not each.lease} or own
    old = [each for each in copy.keys if each.key in lasting and each.created <= target.revision]
    written = sum(each.modified > target.revision for each in old)
    same = sum(
        each.modified <= target.revision and each.digest == lasting[each.key].digest for each in old
    )
    return not lasting or (same > 0 and 2 * (same + written) > len(lasting))
