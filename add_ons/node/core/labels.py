"""The label of a node's disk, and which data a ring accepts (ST15).

A *label* is a text that the user's program stores with the data, and that identifies the disk. A
label is written when the log has recorded the disk, and never changes while the node answers
requests. So a missing or different label always means that the data is missing or different.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from trex_paxos.core.errors import BaseTrexError, quoted
from trex_paxos.core.metadata.commands import RENAMED_TOKENS_MAX, Member
from trex_paxos.core.metadata.nodes.status import state_of_node, status_of
from trex_paxos.core.metadata.nodes.view import NodeRing

_LABEL: Final = re.compile(
    r"trex:cluster=([0-9a-f]+):ring=([^:]*):node=([^:]+):disk=([^:]+):slot=([0-9]{1,19})"
)
NEEDS_STAMPS: Final = (
    "A node without stamps can lose acknowledged writes, so TRex does not run it. See "
    '"Moving to stamps" in docs/add-ons/older-versions.md'
)
_UNTOUCHED: Final = "Nothing was served or deleted"
_OR_EMPTY: Final = "To join as a new node, start it with an empty disk"
_LOST_VOTERS: Final = (
    'If the store\'s voters are lost, see "When the voters are lost" in '
    "docs/add-ons/changing-ring.md"
)


class UnknownDataError(ValueError, BaseTrexError):
    """A node has data that the ring does not know. The message says whose data, and what to do."""


class Label(NamedTuple):
    """A disk's label, stored with the data: the node ``node`` began to use the disk with the id
    ``disk`` in ``slot``. ``cluster`` is the cluster's id in hexadecimal.
    """

    cluster: str
    ring: str
    node: str
    disk: str
    slot: int

    @property
    def text(self) -> str:
        """The label as the program stores it: one line of ASCII."""
        return (
            f"trex:cluster={self.cluster}:ring={self.ring}:node={quote(self.node)}"
            f":disk={self.disk}:slot={self.slot}"
        )


def label_in(text: str) -> Label | None:
    """The label that ``text`` stands for; None if the text is not a label from TRex."""
    found = _LABEL.fullmatch(text)
    if found is None:
        return None
    cluster, ring, node, disk, slot = found.groups()
    return Label(cluster, ring, unquote(node), disk, int(slot))


def labelled_disk(view: NodeRing, cluster: bytes, name: str, text: str) -> str:
    """The id of the disk on which the node ``name`` is to run, given the label ``text`` that is
    stored with the data.

    A text that is not a label from TRex counts as the id itself: the ``disk`` that a store had
    before it moved to stamps. Raises :class:`UnknownDataError` if the ring does not know that data
    as this node's.
    """
    label = label_in(text)
    disk = text if label is None else label.disk
    own = view.members.get(name)
    # The disk's id decides, since a cluster that was restored from a backup has a new id.
    if own is not None and own.state != "joining" and state_of_node(own).disk == disk:
        return disk
    if (holder := _other_node_with(view, name, disk)) is not None:
        if not _is_renamed(view, holder, name):
            raise UnknownDataError(_of_another_node(name, holder, may_rename=True))
        if view.layout.ring.tokens_held(holder.id) > RENAMED_TOKENS_MAX:
            raise UnknownDataError(
                f"{_of_another_node(name, holder)}. It cannot be renamed, because it has over "
                f"{RENAMED_TOKENS_MAX} tokens"
            )
        return disk
    if view.disk_of(name) == disk:  # the node's join was cut short
        return disk
    if why := _why_unknown(view, cluster, name, label):
        raise UnknownDataError(why)
    return disk  # an earlier disk of this node, which the log knows to be out of date


def is_outdated(view: NodeRing, name: str, text: str) -> bool:
    """True if ``text``, the accepted label that identifies the disk of the node ``name``, must be
    written again with the same disk id.

    After a renaming or a second attempt to join, the old label could later be mistaken for the
    label of a removed node.
    """
    label, own = label_in(text), view.members.get(name)
    return label is not None and (label.node != name or own is None or own.state == "joining")


def _why_unknown(view: NodeRing, cluster: bytes, name: str, label: Label | None) -> str:
    own, has = view.members.get(name), f"The disk of {name} has"
    if label is None:
        return (
            f"{has} a label that is neither from TRex, nor the `disk` that this node had last. "
            f"{_UNTOUCHED}. Check that it is the right disk and the right cluster. {_OR_EMPTY}"
        )
    if label.cluster != cluster.hex():
        return (
            f"{has} the data of {label.node!r} in the cluster {label.cluster}, and this is the "
            f"cluster {cluster.hex()}. {_UNTOUCHED}. Use the cluster file of that cluster. "
            f"{_OR_EMPTY}. {_LOST_VOTERS}"
        )
    if label.ring != view.name:
        return (
            f"{has} the data of {label.node!r} in the ring {label.ring or 'default'!r}. "
            f"{_UNTOUCHED}. Start it under that name. {_OR_EMPTY}"
        )
    if label.node != name and label.node in view.members:
        return _of_another_node(name, view.members[label.node])
    if label.node != name or own is None or label.slot < own.joined_slot:
        return (
            f"{has} the data of {label.node!r}, which was removed from the ring. Other nodes have "
            f"its keys now. {_UNTOUCHED}. {_OR_EMPTY}"
        )
    return ""


def _other_node_with(view: NodeRing, name: str, disk: str) -> Member | None:
    others = (each for each in view.nodes if each.id != name and each.state != "joining")
    return next((each for each in others if state_of_node(each).disk == disk), None)


def _is_renamed(view: NodeRing, holder: Member, name: str) -> bool:
    """True if an operator has asked that the new node ``name`` takes the place of ``holder``."""
    own = view.members.get(name)
    if status_of(holder) != "down" or (own is not None and own.state != "joining"):
        return False
    return any((plan.member, plan.successor) == (holder.id, name) for plan in view.plans)


def _of_another_node(name: str, holder: Member, *, may_rename: bool = False) -> str:
    has = f"The disk of {name} has the data of the node {holder.id!r}"
    if holder.lease:
        return (
            f"{has}, which is live, so both may be using one disk. {_UNTOUCHED}. Keep that data, "
            f"and give {name} a disk of its own"
        )
    why = f"{has}. {_UNTOUCHED}. Start it under that name. {_OR_EMPTY}"
    if not may_rename:
        return why
    command = f"trex ring replace {quoted(holder.id)} {quoted(name)}"
    return f"{why}. To rename it, run `{command}`, and start {name} again"
