"""What may be in the way of a Unix socket."""

import socket

import pytest

from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.http.binding import listening
from trex_paxos.runtime.processes.process import missing


@pytest.fixture(autouse=True)
def short_paths(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("path", "why"),
    [
        ("directory", "directory is a directory, not a socket.* mount its parent directory"),
        ("file", "file is a file, not a socket"),
        ("link", "link is a symbolic link, not a socket"),
        ("file/s", "file is not a directory"),
    ],
)
def test_the_error_says_what_is_in_the_way_and_leaves_it_there(tmp_path, path, why):
    (tmp_path / "directory").mkdir()
    (tmp_path / "file").touch()
    (tmp_path / "link").symlink_to("nowhere")
    with pytest.raises(ConfigError, match=why) as raised, listening("--http", f"unix:{path}"):
        pass
    assert missing(raised.value) is None, "no program is about to free it"
    assert len(list(tmp_path.iterdir())) == 3


def test_a_socket_is_replaced_only_once_its_process_has_gone():
    with socket.socket(socket.AF_UNIX) as other:
        other.bind("s")
        other.listen()
        why = "s is in use by a running process"
        with pytest.raises(ConfigError, match=why) as raised, listening("--http", "unix:s"):
            pass
        assert missing(raised.value), "a start waits for that process to exit"
    with listening("--http", "unix:s"):
        pass
