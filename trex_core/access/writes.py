"""Rejects writes that would corrupt the keys that access control depends on: the revocation list
and the trust rules.

With a corrupt revocation list, revoked certificates would be accepted again after a restart. With a
corrupt rule, its clients would get the permissions of the next matching rule, which may be wider.
The leader rejects such a write before proposing it, because the result of applying a logged command
must never change between versions.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final

from trex_paxos.core.access.grants import REVOKED_KEY, revoked_in, revoked_serials
from trex_paxos.core.access.outside import RULE_PREFIX, parse_rule
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.commands import (
    BytesCas,
    BytesPut,
    CommandError,
    ConfigCas,
    ConfigPut,
    KeyPut,
    Txn,
    decode_command,
)
from trex_paxos.core.metadata.state import MetadataState

SERIAL: Final = re.compile(r"[0-9a-f]{1,40}")
_LIST_BYTES: Final = REVOKED_KEY.encode()
_RULE_BYTES: Final = RULE_PREFIX.encode()
_Put = ConfigPut | ConfigCas | KeyPut | BytesPut | BytesCas


def why_damaging(data: bytes, state: MetadataState) -> str:
    """Why the encoded command ``data`` must not be proposed in ``state``; "" if it may be. The
    command's feature level must be known."""
    if _LIST_BYTES not in data and _RULE_BYTES not in data:  # most commands need no decoding
        return ""
    try:
        command = decode_command(data)
    except CommandError:  # it is rejected when applied
        return ""
    parts = (*command.then, *command.otherwise) if isinstance(command, Txn) else (command,)
    puts = (each for each in parts if isinstance(each, _Put))
    return next(filter(None, (_why_not_put(each, state) for each in puts)), "")


def _why_not_put(put: _Put, state: MetadataState) -> str:
    if put.value is None:
        return ""
    text = put.value if isinstance(put.value, str) else put.value.decode(errors="replace")
    if put.key == REVOKED_KEY:
        if isinstance(put, KeyPut | BytesPut) and put.lease:
            return (
                f"{REVOKED_KEY} cannot have a lease, because its expiry would undo all revocations"
            )
        if not _is_list(text, state):
            return (
                f"{REVOKED_KEY} must be a JSON array of serials, each with 1 to 40 hexadecimal "
                "digits in lower case. Nothing was changed. Use `trex cert revoke`"
            )
    elif put.key.startswith(RULE_PREFIX):
        try:
            parse_rule(text)
        except ConfigError as error:
            return f"{put.key!r} must be a rule: {error}. Use `trex cert trust`"
    return ""


def _is_list(text: str, state: MetadataState) -> bool:
    try:
        added = revoked_serials(text)
    except ConfigError:
        return False
    # An earlier version accepted any text as a serial. That must not hold up the next revocation.
    with suppress(ConfigError):
        added -= revoked_in(state.config.get(REVOKED_KEY))
    return all(map(SERIAL.fullmatch, added))
