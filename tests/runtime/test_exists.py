import errno
import os

import pytest

from trex_paxos.runtime.durable import exists


def test_only_a_missing_path_does_not_exist(tmp_path):
    (tmp_path / "file").touch()
    assert exists(tmp_path / "file")
    assert not exists(tmp_path / "missing") and not exists(tmp_path / "file" / "below")


@pytest.mark.parametrize("number", [errno.EIO, errno.EACCES])
def test_an_error_is_not_taken_for_a_missing_file(tmp_path, monkeypatch, number):
    def fail(*_, **__):
        raise OSError(number, os.strerror(number))

    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", fail)
        with pytest.raises(OSError, match=os.strerror(number)):
            exists(tmp_path)
