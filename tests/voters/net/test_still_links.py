"""A link between voters counts as still only where the system counts acknowledged bytes."""

import socket
from unittest.mock import Mock

import pytest

from trex_paxos.runtime.system.portable import IS_LINUX
from trex_paxos.voters.net.links import PeerLink


class UnderQemu(socket.socket):
    def getsockopt(self, *arguments):
        return super().getsockopt(*arguments)[:4]


@pytest.mark.parametrize(("kind", "is_still"), [(socket.socket, IS_LINUX), (UnderQemu, False)])
def test_waiting_bytes_alone_do_not_make_a_link_still(kind, is_still):
    with socket.create_server(("127.0.0.1", 0)) as server, kind() as sock:
        sock.connect(server.getsockname())
        transport = Mock(get_extra_info=lambda _: sock, get_write_buffer_size=lambda: 1000)
        link = Mock(_transport=transport, _has_written=True, _arrived_bytes=0)
        assert [PeerLink.stands_still(link) for _ in range(2)] == [False, is_still]
