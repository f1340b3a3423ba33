"""One writer's word: a complaint that is shown to operators, and takes no node out (rule 14).

A complaint is only a word if too few owners have answered the writer, or if the writer is a
gateway, whose own network may be at fault. A word has a separate key, which nodes of 0.4.0 ignore.
"""

from __future__ import annotations

from typing import Final

import msgspec

from trex_paxos.core.metadata.commands import ConfigDeleteRange, KeyPut, Member, Txn
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.plans import FETCHED_PREFIX

CREDIT: Final = 5
"""A node that has stored a write outlasts this many more complaints of gateways."""


def word_key(name: str) -> str:
    """The key of the word against the node ``name``."""
    return f"{FETCHED_PREFIX}{name}@complaint"


def slot_of(view: NodeRing, name: str) -> int:
    """The slot that has last written the word against the node ``name``; 0 if there is no word."""
    entry = view.config.get(word_key(name))
    return 0 if entry is None else entry.slot


def word_of(view: NodeRing, name: str) -> faults.Fault | None:
    """The word against the node ``name`` on the node's present lease, if there is one."""
    entry, member = view.config.get(word_key(name)), view.members.get(name)
    if entry is None or member is None:
        return None
    word = faults.fault_in(entry)
    if not 0 < member.lease == word.lease:
        return None
    credit = min(max(word.credit, 0), CREDIT)  # any writer can put any text there
    return msgspec.structs.replace(word, is_word=True, is_held=False, credit=credit)


def showing(view: NodeRing, member: Member, word: faults.Fault, own_lease: int) -> Txn:
    """The step that stores ``word`` against ``member``. The key ends with the sender's lease."""
    key = word_key(member.id)
    text = msgspec.json.encode(msgspec.structs.replace(word, slot=0, is_word=False)).decode()
    return Txn((faults.entry_unchanged(view, key),), (KeyPut(key, text, own_lease),))


def forgetting(view: NodeRing, name: str) -> Txn:
    """The step that deletes the word against the node ``name``."""
    key = word_key(name)
    return Txn((faults.entry_unchanged(view, key),), (ConfigDeleteRange(key, key + "\0"),))
