"""Imitates Windows in each Python that has this folder on its path: it takes POSIX away."""

import asyncio  # noqa: F401 - it works on Windows, but loads its parts for POSIX here
import os
import select
import signal
import socket
import sys
import time

POSIX_ONLY = {
    os: "fork register_at_fork eventfd fdatasync posix_fa pread pwrite killpg setsid nice statvfs "
    "sysconf getuid geteuid setpriority fchown EX_ O_DIRECTORY O_NOFOLLOW O_CLOEXEC O_NONBLOCK",
    socket: "AF_UNIX SO_PEERCRED MSG_DONTWAIT",
    signal: "SIGHUP SIGKILL SIGSTOP SIGCONT SIGALRM SIGTSTP SIGPIPE alarm pthread_ setitimer",
    select: "poll epoll",
    time: "clock_gettime CLOCK_ tzset",
}

for module, starts in POSIX_ONLY.items():
    for name in dir(module):
        if name.startswith(tuple(starts.split())):
            delattr(module, name)
sys.modules.update(dict.fromkeys(("fcntl", "resource", "pwd", "grp", "termios", "uvloop")))
