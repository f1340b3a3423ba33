"""Files that a user names: limits of size and depth, pipes, devices and links."""

from __future__ import annotations

import io
import logging
import os
import shutil
import sys
from pathlib import Path

import pytest

from tests.helpers.credentials import folder
from tests.voters.here import some_cluster
from trex_paxos.admin.cluster_init import cluster_file
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.http.credentials import Tls, Tokens
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.output.logs import TextLines
from trex_paxos.runtime.system import files

DASH = Path("-")
DEEP_KEY = "a" + ".a" * 30_000 + " = 1\n"


class Endless(io.BytesIO):
    """An input of 64 MiB that counts what is read."""

    taken = 0

    def read(self, size):
        self.taken += size
        return b"y" * size if self.taken <= 64 << 20 else b""


def give(monkeypatch, data):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(data))


def replace(path, pieces):
    draft = path.with_name("draft")
    draft.write_bytes(b"".join(pieces))
    draft.replace(path)


def test_a_file_is_read_up_to_its_limit_and_no_further(tmp_path, monkeypatch):
    (tmp_path / "file").write_bytes(b"x" * (2 << 20))
    assert len(files.read_file(tmp_path / "file", 2 << 20)) == 2 << 20
    with pytest.raises(OSError, match="too large"):
        files.read_file(tmp_path / "file", (2 << 20) - 1, check=pytest.fail)
    give(monkeypatch, endless := Endless())
    with pytest.raises(OSError, match="The limit is 2 MiB"):
        files.read_file(DASH, 2 << 20)
    assert endless.taken == 3 << 20


def test_the_copy_of_a_pipe_has_a_limit(monkeypatch):
    monkeypatch.setattr(files, "COPY_BYTES_MAX", 2 << 20)
    give(monkeypatch, Endless())
    with pytest.raises(OSError, match="too large"), files.rereadable(DASH):
        pass
    give(monkeypatch, io.BytesIO(b"rows"))
    with files.rereadable(DASH) as copy:
        assert copy.read_bytes() == copy.read_bytes() == b"rows"


def test_standard_input_is_not_taken_for_empty_the_second_time(monkeypatch):
    give(monkeypatch, io.BytesIO(b"once"))
    assert files.read_file(DASH, 9) == b"once"
    with pytest.raises(OSError, match="read already"):
        files.read_file(DASH, 9)


@pytest.mark.parametrize(
    "text",
    ["[" * 101, '{"a":' * 101, DEEP_KEY, "[" + '"a" . ' * 101 + "a]", "a = '#'\n" + "{" * 101],
)
def test_deep_nesting_is_refused(text):
    with pytest.raises(ValueError, match="too deeply"):
        files.check_depth(text)


@pytest.mark.parametrize(
    "shape",
    [
        'a = "\\"%s"',
        "a = '%s'",
        'a = """\n"" \\"""%s"""',
        "a = '''\n''%s''''",
        "# %s",
        '["\\\\", "%s"]',
    ],
)
def test_strings_and_comments_are_no_nesting(shape):
    files.check_depth(shape % ("[{." * 200) + "\nb = [" + "1.5, [2.5], " * 200 + "]")


def test_a_cluster_file_from_a_pipe_is_read_once(tmp_path, monkeypatch):
    text = cluster_file("piped", ["127.0.0.1"], range(7400, 7405))
    monkeypatch.chdir(tmp_path)
    reader, writer = os.pipe()
    os.write(writer, text.encode())
    os.close(writer)
    (tmp_path / "link").symlink_to(f"/proc/self/fd/{reader}")
    first, second = read_cluster(tmp_path / "link"), read_cluster(tmp_path / "link")
    os.close(reader)
    assert first == second and (first[0].name, first[1]) == ("piped", tmp_path)


@pytest.mark.parametrize("words", ["too large", "too deeply", "regular file"])
def test_the_cluster_file_and_credentials_have_limits(tmp_path, words):
    with some_cluster(1) as cluster:
        keys = shutil.copytree(folder(cluster), tmp_path / "admin") / "keys.toml"
    keys.write_text(DEEP_KEY)
    if words == "too large":
        os.truncate(keys, files.SETTINGS_BYTES_MAX + 1)
    if words == "regular file":
        keys.unlink()
        os.mkfifo(keys)
    else:
        with pytest.raises(ConfigError, match=words):
            read_cluster(keys)
    with pytest.raises(ConfigError, match=words):
        Credentials(keys.parent, cluster.cluster_id_bytes)


def test_tokens_and_certificates_of_http_are_regular_files(tmp_path):
    os.mkfifo(tmp_path / "pipe", 0o600)
    with pytest.raises(ConfigError, match="regular file"):
        Tokens(tmp_path / "pipe")
    with some_cluster(1) as cluster, pytest.raises(ConfigError, match="regular file"):
        Tls(Credentials(folder(cluster), cluster.cluster_id_bytes), tmp_path / "pipe")


def test_a_link_stays_and_its_file_is_replaced(tmp_path):
    (tmp_path / "link").symlink_to("file")
    for data in (b"new", b"newer"):
        files.write_file(tmp_path / "link", [data], replace)
        assert (tmp_path / "link").is_symlink() and (tmp_path / "file").read_bytes() == data


def test_a_named_pipe_is_written_in_place(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    reader = os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK)
    files.write_file(tmp_path / "pipe", [b"a", b"b"], replace)
    assert os.read(reader, 9) == b"ab" and (tmp_path / "pipe").is_fifo()
    os.close(reader)


def test_an_open_file_is_written_where_its_descriptor_stands(tmp_path):
    (tmp_path / "file").write_bytes(b"before ")
    with (tmp_path / "file").open("ab") as file:
        (tmp_path / "link").symlink_to(f"/proc/self/fd/{file.fileno()}")
        files.write_file(tmp_path / "link", [b"after"], replace)
    assert (tmp_path / "file").read_bytes() == b"before after"


def test_a_terminal_gets_no_binary_data(tmp_path):
    screen, terminal = os.openpty()
    (tmp_path / "link").symlink_to(f"/proc/self/fd/{terminal}")
    with pytest.raises(OSError, match="it is a terminal"):
        files.write_file(tmp_path / "link", [b"\x1b"], replace)
    os.close(screen)
    os.close(terminal)


def test_a_log_line_for_a_terminal_has_no_control_characters():
    record = logging.makeLogRecord({"msg": "a.b.c", "trex_fields": {"name": "x\x1b[2J\n"}})
    assert TextLines().format(record) == r"a.b.c name=x\x1b[2J\n"
    record.exc_info = ValueError, ValueError("x\x1bc\r"), None
    assert TextLines().format(record).endswith("\n" + r"ValueError: x\x1bc\r")
