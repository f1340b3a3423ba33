"""Records a writer's unconfirmed complaint that a data store's node is failing. Operators see the
complaint, but it does not take the node out of service (rule ST14 in ``__init__``).

The code calls such a complaint a *word*, because there is only one writer's word for it. A
complaint is unconfirmed if too few of the key's owners have responded to the writer, or if the
writer is a gateway (a writer that is not a node), whose own network may be at fault. It is stored
in a different key from a confirmed report (see ``faults``).
"""

from __future__ import annotations

from typing import Final

import msgspec

from trex_paxos.core.metadata.commands import ConfigDeleteRange, KeyPut, Member, Txn
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.plans import FETCHED_PREFIX

CREDIT: Final = 5
"""After a node has stored a write, gateways (writers that are not nodes) must complain this many
more times before the node is shown as failing."""


def word_key(name: str) -> str:
    """The configuration key of a single writer's complaint that the node ``name`` fails. Such a
    complaint is only shown to operators."""
    return f"{FETCHED_PREFIX}{name}@complaint"


def slot_of(view: NodeRing, name: str) -> int:
    """The slot that last wrote a single writer's complaint against the node ``name``; 0 if there is
    no complaint."""
    entry = view.config.get(word_key(name))
    return 0 if entry is None else entry.slot


def word_of(view: NodeRing, name: str) -> faults.Fault | None:
    """A single writer's complaint that the node ``name`` fails, if there is one about the node's
    present lease."""
    entry, member = view.config.get(word_key(name)), view.members.get(name)
    if entry is None or member is None:
        return None
    word = faults.fault_in(entry)
    if not 0 < member.lease == word.lease:
        return None
    credit = min(max(word.credit, 0), CREDIT)  # any writer can put any text there
    return msgspec.structs.replace(word, is_word=True, is_held=False, credit=credit)


def showing(view: NodeRing, member: Member, word: faults.Fault, own_lease: int) -> Txn:
    """The transaction that stores ``word``, a single writer's complaint against ``member``, for
    operators to see. The key is deleted when the sender's lease ``own_lease`` ends."""
    key = word_key(member.id)
    text = msgspec.json.encode(msgspec.structs.replace(word, slot=0, is_word=False)).decode()
    return Txn((faults.entry_unchanged(view, key),), (KeyPut(key, text, own_lease),))


def forgetting(view: NodeRing, name: str) -> Txn:
    """The transaction that deletes a single writer's complaint against the node ``name``."""
    key = word_key(name)
    return Txn((faults.entry_unchanged(view, key),), (ConfigDeleteRange(key, key + "\0"),))
