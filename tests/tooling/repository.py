"""A small git repository, for the tests of what a change selects."""

from __future__ import annotations

import shutil
import subprocess

import pytest


class Repository:
    def __init__(self, root):
        if not shutil.which("git"):
            pytest.skip("git is not installed")
        self.root = root
        self.write(".gitignore", text="*.pyc")
        self.git("init")

    def write(self, *paths, text=""):
        for path in paths:
            (self.root / path).parent.mkdir(parents=True, exist_ok=True)
            (self.root / path).write_text(text)

    def git(self, *words):
        settings = ("-c", "user.name=a", "-c", "user.email=a@b", "-c", "commit.gpgsign=false")
        command = ["git", *settings, *words]
        ran = subprocess.run(command, cwd=self.root, check=True, capture_output=True, text=True)
        return ran.stdout.strip()

    def commit(self):
        self.git("add", "--all")
        self.git("commit", "--message", "A change")
