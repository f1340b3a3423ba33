"""Encryption and signatures: sub-keys, replay windows, and the exact bytes that are signed.

Datagrams are *sealed*: encrypted and authenticated with AES-256-GCM, with the first 64 bytes of the
frame as associated data. Each sender uses its own *sub-key* for one run of its process. The sub-key
is the BLAKE2b hash of a shared *key* and the sender's identity (:func:`_sub_key`). The nonce is the
datagram's sequence number, so no nonce is used twice with a sub-key. There are two shared keys:

==========  =========================  ==========================================================
key         held by                    protects
==========  =========================  ==========================================================
voter key   voters                     Datagrams between voters. The sub-key also depends on a
                                       random secret that the sender chooses at each start. It
                                       sends the secret over TLS, with its next sequence number,
                                       so datagrams recorded earlier are rejected as replays.
stream key  voters and listeners       The stream, repair requests and reports. The sub-key
                                       depends only on the key and the header, so any holder can
                                       decrypt the first datagram it gets. There is no replay
                                       window, because slots and tips are idempotent.
==========  =========================  ==========================================================

The stream key does not prove where a datagram came from, so a voter signs its tips with Ed25519
(:class:`Signer`). Through the hash chain, a signature covers everything that a listener applies. A
copy of the cluster has the same keys. The copy is recognised by its address mark
(``address_marks``), which is signed with each tip.

The module is pure: the caller supplies random numbers and reads the key files.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterable, Mapping
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec.structs import replace
from nacl.bindings import crypto_sign, crypto_sign_open, crypto_sign_seed_keypair
from nacl.exceptions import BadSignatureError

from trex_paxos.core.wire.address_marks import Marks, marked
from trex_paxos.core.wire.frames import (
    DATAGRAM_BODY_BYTES_MAX,
    Channel,
    Frame,
    FrameError,
    Identity,
    sealed_frame,
    sealed_head,
    sealed_prefix,
    unsealed,
)
from trex_paxos.core.wire.keys import KEY_BYTES, Key, KeyRing
from trex_paxos.core.wire.messages import CHAIN_BYTES, Ballot, SignedTip, SnapshotOffer

STREAM_SALT_BYTES: Final = 4
"""Length of the random salt that a stream sender chooses at each start, to avoid nonce reuse."""
WINDOW_DATAGRAMS: Final = 4096
"""Size of the replay window. A datagram that is further out of order counts as a replay."""
SUB_KEYS_MAX: Final = 4096
"""Maximum number of cached stream sub-keys. The oldest is evicted, and derived again if needed."""
SIGNATURE_BYTES: Final = 64
SUB_KEYS_PER_DISK_MAX: Final = 2
"""Derived keys kept per disk of a peer: one for the current shared key, and one for the previous or
next.
"""
DISKS_PER_SENDER_MAX: Final = 4
"""Disks per voter whose sub-keys are kept: the old and the new one during a replacement, and a few
that were formatted but never became voters.
"""
WINDOWS_PER_SENDER_MAX: Final = 16
"""Maximum number of replay windows kept per voter. There is one for each shared key and each
announced run of the voter's process.
"""
_WINDOW_MASK: Final = (1 << WINDOW_DATAGRAMS) - 1
_PEER: Final = b"trex voter"
_STREAM: Final = b"trex stream"
_TIP_PURPOSE: Final = b"trex tip 1"
_DATA_PURPOSE: Final = b"trex words 1"
_SNAPSHOT_PURPOSE: Final = b"trex snapshot 1"
_RUN: Final = struct.Struct(">HQQ")
_TIP: Final = struct.Struct(">HQQQQ")
_SNAPSHOT: Final = struct.Struct(">HQQ")


def _sub_key(purpose: bytes, secret: bytes, cluster_id: bytes, run: Frame, salt: bytes) -> AESGCM:
    """Derive the cipher that is unique to one sender and one run of the sender's process.

    ``run`` is a header that names the sender, its disk and its boot number. ``purpose`` keeps the
    keys of different channels apart, and has at most 16 bytes.
    """
    digest = hashlib.blake2b(digest_size=KEY_BYTES, key=secret, person=purpose)
    digest.update(cluster_id)
    digest.update(_RUN.pack(run.sender, run.incarnation, run.boot))
    digest.update(salt)
    return AESGCM(digest.digest())


def _head_of(identity: Identity) -> Frame:
    return Frame(0, identity.sender, identity.incarnation, identity.boot, 0, 0, 0, 1, b"")


def _opened(data: bytes, head: Frame, cipher: AESGCM) -> Frame:
    try:
        return unsealed(data, head, cipher.decrypt)
    except InvalidTag:
        raise FrameError("tag") from None


class Sealer:
    """Encrypts and numbers the datagrams of one sender on one channel.

    ``salt`` is chosen at random at each process start. For the stream, the salt has 4 bytes.
    Between voters, the salt is the secret of KEY_BYTES bytes that peers pass to
    :meth:`PeerOpener.told`. ``marks`` provides the address mark (a hash of the voters' addresses)
    to send, on the stream only.
    """

    _salt: bytes

    def __init__(
        self, channel: int, identity: Identity, key: Key, salt: bytes, marks: Marks | None = None
    ) -> None:
        self._marks = marks
        self._channel = channel
        self._identity = identity
        self.counter = 1
        """The number of the next datagram."""
        self.use(key, salt)

    def use(self, key: Key, salt: bytes | None = None) -> None:
        """Encrypt with ``key`` from now on, and with ``salt`` if a new one is given. The sequence
        numbers continue."""
        if salt is not None:
            self._salt = salt
        purpose = _PEER if self._channel == Channel.PEER else _STREAM
        head = _head_of(self._identity)
        cipher = _sub_key(purpose, key.secret, self._identity.cluster_id, head, self._salt)
        self._encrypt = cipher.encrypt
        word = int.from_bytes(self._salt[:4], "big") if purpose is _STREAM else 0
        self._prefix = sealed_prefix(self._identity, self._channel, key.epoch, word)

    def datagrams(self, body: bytes, receiver: int = 0) -> list[bytes]:
        """Encrypt ``body`` as datagrams of at most DATAGRAM_BYTES_MAX bytes, for voter ``receiver``
        (0: any receiver). The body must fit in 255 datagrams."""
        size = DATAGRAM_BODY_BYTES_MAX
        if len(body) <= size:
            return [self._seal(body, 0, 1, receiver)]
        parts = (len(body) + size - 1) // size
        return [
            self._seal(body[part * size : (part + 1) * size], part, parts, receiver)
            for part in range(parts)
        ]

    def _seal(self, body: bytes, part: int, parts: int, receiver: int) -> bytes:
        counter = self.counter
        self.counter = counter + 1
        mark = self._marks.spoken if self._marks is not None else 0
        return sealed_frame(self._prefix, counter, part, parts, receiver, body, self._encrypt, mark)


class StreamOpener:
    """Decrypts datagrams sealed with the stream key: the stream, repairs, requests and reports.

    If ``marks`` is given, datagrams from a copy of the cluster are rejected.
    """

    def __init__(self, cluster_id: bytes, ring: KeyRing, marks: Marks | None = None) -> None:
        self._cluster_id = cluster_id
        self._marks = marks
        self._ciphers: dict[tuple[int, int, int, int, int], AESGCM] = {}
        self._ring = ring

    def use(self, ring: KeyRing) -> None:
        """Decrypt with the keys of ``ring`` from now on."""
        self._ring = ring
        self._ciphers.clear()

    def open(self, data: bytes) -> Frame:
        """Decrypt and authenticate the datagram ``data``. Raises only :class:`FrameError`: if the
        datagram is malformed or forged, uses an unknown key, or comes from a copy of the cluster.
        """
        frame = self._open(data)
        marks = self._marks
        if marks is not None and not marks.hears(frame.sender, frame.mark, frame.incarnation):
            raise FrameError("copy")
        return frame

    def _open(self, data: bytes) -> Frame:
        head = sealed_head(data, self._cluster_id, Channel.STREAM)
        run = (head.epoch, head.sender, head.incarnation, head.boot, head.salt)
        cipher = self._ciphers.get(run)
        if cipher is not None:
            return _opened(data, head, cipher)
        secret = self._ring.secret(head.epoch)
        if secret is None:
            raise FrameError("epoch")
        salt = head.salt.to_bytes(4, "big")
        cipher = _sub_key(_STREAM, secret, self._cluster_id, head, salt)
        frame = _opened(data, head, cipher)
        # Cache only after authentication, so that forged headers cannot evict sub-keys in use.
        if len(self._ciphers) >= SUB_KEYS_MAX:
            del self._ciphers[next(iter(self._ciphers))]
        self._ciphers[run] = cipher
        return frame


class ReplayWindow:
    """Replay protection for one sender. Rejects a sequence number that was already used, is below
    ``floor``, or is more than WINDOW_DATAGRAMS behind the highest."""

    __slots__ = ("_floor", "_taken", "_top")

    def __init__(self, floor: int) -> None:
        self._floor = floor
        self._top = floor - 1
        self._taken = 0
        """Bit n is set if number ``top - n`` was used."""

    def fresh(self, number: int) -> bool:
        """True if the datagram ``number`` is still acceptable: not used yet, and not too old for
        the window.
        """
        behind = self._top - number
        if behind < 0:
            return True
        return (
            number >= self._floor and behind < WINDOW_DATAGRAMS and not (self._taken >> behind) & 1
        )

    def take(self, number: int) -> None:
        """Mark ``number`` as used. The number must be :meth:`fresh`."""
        ahead = number - self._top
        if ahead <= 0:
            self._taken |= 1 << -ahead
            return
        self._top = number
        if ahead >= WINDOW_DATAGRAMS:
            self._taken = 1
        else:
            self._taken = ((self._taken << ahead) | 1) & _WINDOW_MASK


class _PeerKey:
    """The derived key that a voter announced for one run of its process.

    ``serial`` identifies the certificate with which the voter made the announcement.
    """

    __slots__ = ("boot", "cipher", "secret", "serial", "window")

    def __init__(
        self, run: Frame, secret: bytes, cipher: AESGCM, window: ReplayWindow, serial: str
    ) -> None:
        self.boot = run.boot
        self.secret = secret
        self.cipher = cipher
        self.window = window
        self.serial = serial


class PeerOpener:
    """Decrypts datagrams from other voters, once they have sent their secrets over TLS."""

    def __init__(self, cluster_id: bytes, ring: KeyRing) -> None:
        self._cluster_id = cluster_id
        self._ring = ring
        self._told: dict[int, dict[tuple[int, int], _PeerKey]] = {}
        """The sub-keys of each voter, by (incarnation, epoch)."""
        self._windows: dict[int, dict[tuple[int, int, int, bytes], ReplayWindow]] = {}
        """The replay windows of each voter, by (epoch, incarnation, boot, secret). They outlive the
        sub-keys, so a used number stays used whatever is announced in between."""

    def use(self, ring: KeyRing) -> None:
        """Use the keys of ``ring`` from now on.

        A sub-key stays valid while the sub-key's epoch is in the ring. Voters announce sub-keys for
        new epochs themselves.
        """
        self._ring = ring
        for told in self._told.values():
            for run in [each for each in told if ring.secret(each[1]) is None]:
                del told[run]

    def told(
        self, identity: Identity, epoch: int, secret: bytes, counter: int, serial: str = ""
    ) -> bool:
        """Register a voter's announcement of its sub-key, the derived key with which it encrypts
        datagrams.

        The voter ``identity``, authenticated by the certificate ``serial``, encrypts with the key
        of ``epoch`` and with ``secret`` (KEY_BYTES). The voter's next datagram has number
        ``counter``. A repeated announcement for the same run keeps the replay window.

        Returns True if the announcement replaced the sub-keys of another run of the same disk.
        Raises :class:`FrameError` with "epoch" if the key is unknown here, "body" if the secret or
        counter is invalid, and "replay" if a later boot was already announced: delayed bytes must
        not bring an earlier boot back.
        """
        if len(secret) != KEY_BYTES or counter < 1:
            raise FrameError("body")
        key = self._ring.secret(epoch)
        if key is None:
            raise FrameError("epoch")
        run = _head_of(identity)
        windows = self._windows.setdefault(run.sender, {})
        if any(of == run.incarnation and boot > run.boot for _, of, boot, _ in windows):
            raise FrameError("replay")
        known = self._told.setdefault(run.sender, {})
        mine = (run.incarnation, run.boot, secret)
        others = [
            each
            for each, of in known.items()
            if each[0] == run.incarnation and (of.boot, of.secret) != mine[1:]
        ]
        for other in others:
            del known[other]
        known.pop((run.incarnation, epoch), None)
        same = [each for each in known if each[0] == run.incarnation]
        if len(same) >= SUB_KEYS_PER_DISK_MAX:
            del known[same[0]]
        while len(known) >= DISKS_PER_SENDER_MAX * SUB_KEYS_PER_DISK_MAX:
            del known[next(iter(known))]
        name = (epoch, *mine)
        window = windows.pop(name, None) or ReplayWindow(counter)
        while len(windows) >= WINDOWS_PER_SENDER_MAX:
            del windows[next(iter(windows))]
        windows[name] = window
        cipher = _sub_key(_PEER, key, self._cluster_id, run, secret)
        known[run.incarnation, epoch] = _PeerKey(run, secret, cipher, window, serial)
        return bool(others)

    def revoke(self, serials: frozenset[str]) -> None:
        """Drop the sub-keys announced with these certificates. A voter can announce its sub-key
        again with another certificate."""
        for known in self._told.values():
            for run in [each for each, told in known.items() if told.serial in serials]:
                del known[run]

    def open(self, data: bytes) -> Frame:
        """Decrypt and authenticate the datagram ``data``. Raises only :class:`FrameError`: if the
        datagram is malformed, forged or replayed, or its sender has not announced the key.
        """
        head = sealed_head(data, self._cluster_id, Channel.PEER)
        told = self._told.get(head.sender, {}).get((head.incarnation, head.epoch))
        if told is None:
            raise FrameError("epoch")
        if head.boot != told.boot:
            raise FrameError("tag")
        if not told.window.fresh(head.counter):
            raise FrameError("replay")
        frame = _opened(data, head, told.cipher)
        told.window.take(head.counter)
        return frame


# --- signatures -------------------------------------------------------------------------------


def _tip_payload(cluster_id: bytes, voter: int, ballot: Ballot, slot: int, chain: bytes) -> bytes:
    if len(chain) != CHAIN_BYTES:
        return b""
    try:
        numbers = _TIP.pack(voter, ballot.era, ballot.round, ballot.voter, slot)
    except struct.error:
        return b""
    return b"".join((_TIP_PURPOSE, cluster_id, numbers, chain))


def _snapshot_payload(cluster_id: bytes, voter: int, offer: SnapshotOffer) -> bytes:
    if len(offer.chain) != CHAIN_BYTES or len(offer.digest) != CHAIN_BYTES:
        return b""
    try:
        numbers = _SNAPSHOT.pack(voter, offer.slot, offer.size_bytes)
    except struct.error:
        return b""
    return b"".join((_SNAPSHOT_PURPOSE, cluster_id, numbers, offer.chain, offer.digest))


class Signer:
    """Signs on behalf of one voter.

    ``private`` is the voter's Ed25519 key (KEY_BYTES). ``mark``, a hash of the addresses in the
    voter's cluster file, is signed with each committed slot. With 0, no mark is signed, as in older
    versions.
    """

    def __init__(self, private: bytes, cluster_id: bytes, voter: int, mark: int = 0) -> None:
        self.mark: Final = mark
        self.public, self._key = crypto_sign_seed_keypair(private)
        """``public`` is the public key (KEY_BYTES)."""
        self._cluster_id = cluster_id
        self._voter = voter

    def tip(self, ballot: Ballot, slot: int, chain: bytes) -> bytes:
        """Sign the statement "``slot`` is committed and the chain there is ``chain``".

        ``ballot`` is the leader's ballot or an encoded mark (``address_marks.marked``).
        """
        return self._sign(_tip_payload(self._cluster_id, self._voter, ballot, slot, chain))

    def signed_tip(self, slot: int, chain: bytes) -> SignedTip:
        """The signed statement that ``slot`` is committed with the hash ``chain``. The signature
        also covers this voter's address mark, which distinguishes the cluster from a copy.
        """
        ballot = marked(self.mark)
        return SignedTip(slot, chain, ballot, self._voter, self.tip(ballot, slot, chain))

    def offer(self, offer: SnapshotOffer) -> SnapshotOffer:
        """``offer``, signed."""
        words = _snapshot_payload(self._cluster_id, self._voter, offer)
        return replace(offer, signer=self._voter, signature=self._sign(words))

    def words(self, data: bytes) -> bytes:
        """Sign any other data that a voter reports about itself."""
        return self._sign(_data_payload(self._cluster_id, self._voter, data))

    def _sign(self, words: bytes) -> bytes:
        return crypto_sign(words, self._key)[:SIGNATURE_BYTES]


def _data_payload(cluster_id: bytes, voter: int, data: bytes) -> bytes:
    return b"".join((_DATA_PURPOSE, cluster_id, voter.to_bytes(2, "big"), data))


class Verifier:
    """Verifies signatures with the voters' public keys.

    Each voter's newest valid tip (signed slot and hash) is cached, because all datagrams of one
    flush carry the same tip.
    """

    def __init__(self, public: Mapping[int, bytes], cluster_id: bytes) -> None:
        self._cluster_id = cluster_id
        self.use(public.items())

    def use(self, keys: Iterable[tuple[int, bytes]]) -> None:
        """Replace the known public keys with these (voter, key) pairs. A voter whose disk is being
        replaced has two keys, and both are valid. Raises ``ValueError`` if a key has the wrong
        length.
        """
        known: dict[int, tuple[bytes, ...]] = {}
        for voter, key in keys:
            if len(key) != KEY_BYTES:
                raise ValueError(f"a public key has {KEY_BYTES} bytes")
            known[voter] = (*known.get(voter, ()), key)
        self._keys = known
        self._good: dict[int, tuple[bytes, bytes]] = {}

    def knows(self, voter: int) -> bool:
        """True if a public key of ``voter`` is known."""
        return voter in self._keys

    def tip(self, voter: int, ballot: Ballot, slot: int, chain: bytes, signature: bytes) -> bool:
        """True if ``signature`` is ``voter``'s, for the statement that ``slot`` is committed with
        the hash ``chain``. ``ballot`` is signed too, as in :meth:`Signer.tip`.
        """
        words = _tip_payload(self._cluster_id, voter, ballot, slot, chain)
        if not words:
            return False
        if self._good.get(voter) == (words, signature):
            return True
        if not self._verify(voter, signature, words):
            return False
        self._good[voter] = (words, signature)
        return True

    def offer(self, offer: SnapshotOffer) -> bool:
        """True if the voter ``offer.signer`` signed this offer of a snapshot."""
        words = _snapshot_payload(self._cluster_id, offer.signer, offer)
        return bool(words) and self._verify(offer.signer, offer.signature, words)

    def words(self, voter: int, data: bytes, signature: bytes) -> bool:
        """True if ``voter`` signed ``data``."""
        return self._verify(voter, signature, _data_payload(self._cluster_id, voter, data))

    def _verify(self, voter: int, signature: bytes, words: bytes) -> bool:
        if len(signature) != SIGNATURE_BYTES:
            return False
        for key in self._keys.get(voter, ()):
            try:
                crypto_sign_open(signature + words, key)
            except BadSignatureError:
                continue
            return True
        return False
