import errno
import os

import pytest
from repair.on_server import paths as on_server

from trex_paxos.runtime.system import paths

QUESTIONS = (paths.exists, paths.is_dir, paths.is_file, on_server.exists, on_server.is_dir)


@pytest.mark.parametrize(
    ("name", "answers"),
    [
        ("file", [True, False, True, True, False]),
        ("link-to-directory", [True, True, False, True, True]),
        ("pipe", [True, False, False, True, False]),
        ("missing", [False] * 5),
        ("dead-link", [False] * 5),
        ("file/below", [False] * 5),
    ],
)
def test_each_kind_of_file_is_recognized(tmp_path, name, answers):
    (tmp_path / "file").touch()
    (tmp_path / "link-to-directory").symlink_to(tmp_path)
    (tmp_path / "dead-link").symlink_to("missing")
    os.mkfifo(tmp_path / "pipe")
    assert [question(tmp_path / name) for question in QUESTIONS] == answers


@pytest.mark.parametrize("matching", [paths.matching, on_server.matching])
def test_an_error_is_not_taken_for_an_empty_directory(tmp_path, matching):
    (tmp_path / "loop").symlink_to("loop")
    assert matching(tmp_path / "missing", "*") == []
    with pytest.raises(OSError, match=os.strerror(errno.ELOOP)):
        matching(tmp_path / "loop", "*")


@pytest.mark.parametrize("question", QUESTIONS)
@pytest.mark.parametrize("number", [errno.EIO, errno.EACCES])
def test_an_error_is_not_taken_for_a_missing_file(tmp_path, monkeypatch, question, number):
    def fail(*_, **__):
        raise OSError(number, os.strerror(number))

    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", fail)
        with pytest.raises(OSError, match=os.strerror(number)):
            question(tmp_path)
