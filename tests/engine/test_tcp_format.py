"""What ``TcpNetwork`` sends: frames, the greeting, and the certificate of a key."""

import asyncio
import json
import random
import ssl
from contextlib import closing, suppress
from itertools import accumulate, pairwise

import pytest

from tests.conftest import ROOT
from tests.engine.tcp_site import KEY, on_both_loops, passes, received
from tests.helpers.stream_server import StreamServer
from trex_paxos.engine import MESSAGE_BYTES_MAX
from trex_paxos.engine.connection import Frames
from trex_paxos.engine.shared_key import _derived, _forms, contexts
from trex_paxos.version import VERSION

SAMPLE = json.loads((ROOT / "tests/core/engine/samples/tcp.json").read_text())
"""Voters of different versions must understand each other. Never change this file."""
DIALLED, ACCEPTED, FRAME = (
    bytes.fromhex(SAMPLE[name]) for name in ("1 dials 2", "2 accepts", "the message hello")
)


def framed(message):
    return len(message).to_bytes(4) + message


def random_messages(rng, count):
    sizes = (0, 1, 3, 4, 5, 255, 256, 16_379, 16_380, 16_381, 70_000)
    messages = [rng.randbytes(rng.choice(sizes)) for _ in range(count)]
    # A piece of a message may look like a whole frame.
    return [rng.choice((each, framed(each), bytes(len(each)))) for each in messages]


@pytest.mark.parametrize("seed", range(4))
def test_each_frame_comes_out_with_its_last_byte_however_the_stream_is_cut(seed):
    rng = random.Random(seed)
    for _ in range(100):
        messages = random_messages(rng, rng.randrange(1, 8))
        stream = b"".join(map(framed, messages))
        ends = list(accumulate(4 + len(each) for each in messages))
        near = [min(end + step, len(stream)) for end in (0, *ends) for step in range(6)]
        cuts = rng.choices(near, k=rng.randrange(20)) + rng.choices(range(len(stream)), k=2)
        frames, found = Frames(), []
        for begin, end in pairwise([0, *sorted(cuts), len(stream)]):
            found += frames.feed(stream[begin:end])
            assert found == messages[: sum(each <= end for each in ends)]
        assert {type(each) for each in found} == {bytes}


@pytest.mark.parametrize("length", [MESSAGE_BYTES_MAX + 1, 1 << 31, (1 << 32) - 1])
def test_a_frame_that_is_too_long_is_refused_by_its_length_alone(length):
    with pytest.raises(ConnectionError, match="too long"):
        Frames().feed(length.to_bytes(4))


@on_both_loops
@pytest.mark.parametrize("seed", range(2))
async def test_messages_arrive_whole_however_the_encrypted_stream_is_cut(site, seed):
    rng = random.Random(seed)

    async def copy(reader, writer):
        with closing(writer), suppress(OSError):
            while (data := await reader.read(rng.choice((1, 5, 22, 900, 40_000)))) and (
                not writer.is_closing()
            ):
                writer.write(data)
                await asyncio.sleep(0)

    async def cut(reader, writer):
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", site.ports[2])
        await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    site.addresses[2] = f"127.0.0.1:{(await site.enter(StreamServer(cut))).port}"
    one, two = await site.network(1), await site.network(2)
    for sender, receiver in ((one, two), (two, one)):
        arrived, messages = asyncio.Queue(), random_messages(rng, 60)
        receiver.deliver_to(arrived.put_nowait)
        for message in messages:
            await sender.send(receiver.voter, message)
        assert [await asyncio.wait_for(arrived.get(), 30) for _ in messages] == messages


@on_both_loops
async def test_the_largest_message_passes_and_a_larger_one_is_refused(site):
    one, two = await site.network(1), await site.network(2)
    largest = random.Random(0).randbytes(MESSAGE_BYTES_MAX)
    await passes(one, two, largest)
    with pytest.raises(ValueError, match="at most 1,114,112 bytes"):
        await one.send(2, largest + b"!")
    await passes(two, one, largest)


@on_both_loops
async def test_a_voter_accepts_as_in_the_sample(site):
    two = await site.network(2, SAMPLE["key"])
    client, _ = contexts([SAMPLE["key"]])
    reader, writer = await asyncio.open_connection("127.0.0.1", site.ports[2], ssl=client)
    with closing(writer):
        tls = writer.get_extra_info("ssl_object")
        assert tls.version() == "TLSv1.3"
        assert tls.getpeercert(binary_form=True).hex() == SAMPLE["certificate"]
        writer.write(DIALLED + FRAME)
        assert await received(two) == b"hello"
        await two.send(1, b"hello")
        sent = framed(ACCEPTED[4:] + VERSION.encode()) + FRAME
        assert await reader.readexactly(len(sent)) == sent


@on_both_loops
@pytest.mark.parametrize("later_fields", [b"", b"of a later version"])
async def test_a_voter_dials_as_in_the_sample(site, later_fields):
    heard, sent = asyncio.Queue(), framed(DIALLED[4:] + VERSION.encode()) + FRAME

    async def answer(reader, writer):
        writer.write(framed(ACCEPTED[4:] + later_fields))
        heard.put_nowait(await reader.readexactly(len(sent)))

    await site.enter(StreamServer(answer, site.ports[2], ssl=contexts([KEY])[1]))
    await (await site.network(1)).send(2, b"hello")
    assert await asyncio.wait_for(heard.get(), 30) == sent


@on_both_loops
@pytest.mark.parametrize(
    "opening",
    [
        framed(b""),
        framed(b"TxNet\x02\0\1\0\2"),
        framed(b"TxNet\x01\0\0\0\2"),
        framed(b"TxNet\x01\0\2\0\2"),
        framed(b"TxNet\x01\0\1\0\3"),
        DIALLED + (MESSAGE_BYTES_MAX + 1).to_bytes(4),
    ],
    ids=["empty", "version", "from nobody", "from itself", "for another", "too long"],
)
async def test_nothing_is_delivered_after_a_bad_opening(site, opening):
    one, two = await site.network(1), await site.network(2)
    client, _ = contexts([KEY])
    reader, writer = await asyncio.open_connection("127.0.0.1", site.ports[2], ssl=client)
    with closing(writer), suppress(ConnectionError, ssl.SSLError):
        writer.write(opening + framed(b"bad"))
        await asyncio.wait_for(reader.read(), 20)
    await passes(one, two)


@pytest.mark.parametrize("form", [str, str.encode, " {}\n".format])
def test_a_key_gives_the_certificate_of_the_sample(form):
    _, certificate = _derived(_forms(form(SAMPLE["key"]))[0])
    assert ssl.PEM_cert_to_DER_cert(certificate).hex() == SAMPLE["certificate"]
