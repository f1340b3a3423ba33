"""Imitates macOS in each Python that has this folder on its path: it takes Linux's own calls away,
and adds macOS's calls and limits. Each sync is noted in the file that SYNC_LOG names."""

import errno
import fcntl
import os
import resource
import signal
import socket
import struct
import sys
import sysconfig
import time
from types import SimpleNamespace

LINUX_ONLY = {
    os: "eventfd EFD_ fdatasync posix_fa POSIX_FADV memfd_ pidfd_ sched_getaff sched_setaff pipe2 "
    "O_DIRECT$ O_TMPFILE O_PATH O_NOATIME getrandom splice copy_file_range getxattr listxattr",
    socket: "SO_PEERCRED SO_PASSCRED TCP_INFO TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_CORK TCP_QUICKACK "
    "SOCK_SEQPACKET SOCK_CLOEXEC SOCK_NONBLOCK MSG_MORE AF_NETLINK",
    signal: "sigtimedwait sigwaitinfo pidfd_ SIGRT",
    time: "CLOCK_BOOTTIME pthread_getcpuclockid",
    resource: "prlimit RUSAGE_THREAD",
    fcntl: "F_SETPIPE F_GETPIPE F_ADD_SEALS",
}
BUFFER_BYTES_MAX = 2 << 20
SO_PEERCRED, SO_RCVBUFFORCE, SIOCGIFCONF = socket.SO_PEERCRED, 33, 0x8912
real = SimpleNamespace(
    fsync=os.fsync, fcntl=fcntl.fcntl, ioctl=fcntl.ioctl, setrlimit=resource.setrlimit
)
plain = socket.SocketType


def refuse(number):
    raise OSError(number, os.strerror(number))


def sync(fd, call="fsync"):
    real.fsync(fd)
    with open(os.environ["SYNC_LOG"], "a") as log:  # noqa: PTH123
        log.write(f"{call} {os.readlink(f'/proc/self/fd/{fd}')}\n")  # noqa: PTH115


def control(fd, command, *more):
    if command == fcntl.F_GETPATH:
        return os.fsencode(os.readlink(f"/proc/self/fd/{fd}")).ljust(1024, b"\0")  # noqa: PTH115
    return sync(fd, "F_FULLFSYNC") if command == 51 else real.fcntl(fd, command, *more)


def ioctl(fd, request, *more):
    return refuse(errno.EOPNOTSUPP) if request == SIOCGIFCONF else real.ioctl(fd, request, *more)


def setrlimit(kind, limits):
    if kind == resource.RLIMIT_AS or (kind == resource.RLIMIT_NOFILE and limits[0] > 10_240):
        raise ValueError("current limit exceeds maximum limit")
    real.setrlimit(kind, limits)


def setsockopt(sock, level, option, value):
    if level == socket.SOL_SOCKET and option == SO_RCVBUFFORCE:
        refuse(errno.ENOPROTOOPT)
    is_buffer = level == socket.SOL_SOCKET and option in (socket.SO_RCVBUF, socket.SO_SNDBUF)
    if is_buffer and value > BUFFER_BYTES_MAX:
        refuse(errno.ENOBUFS)
    plain.setsockopt(sock, level, option, value)


def getsockopt(sock, level, option, *size):
    if sock.family == socket.AF_UNIX and (level, option) == (0, 1):  # LOCAL_PEERCRED
        _, user, group = struct.unpack("3I", plain.getsockopt(sock, 1, SO_PEERCRED, 12))
        return struct.pack("IIh2xI60x", 0, user, 1, group)[: size[0]]
    return plain.getsockopt(sock, level, option, *size)


def audit(event, arguments):
    if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith("/proc"):
        refuse(errno.ENOENT)
    if event == "ctypes.dlsym" and arguments[1] in ("prctl", "mallopt", "adjtimex"):
        raise AttributeError(arguments[1])
    if event == "socket.bind" and isinstance(arguments[1], str) and len(arguments[1]) > 103:
        raise OSError("AF_UNIX path too long")
    if event == "socket.sendto" and str(arguments[0].getsockname()).startswith("('239."):
        refuse(errno.EADDRNOTAVAIL)  # a group is no source address


for module, starts in LINUX_ONLY.items():
    for name in dir(module):
        if f"{name}$".startswith(tuple(starts.split())):
            delattr(module, name)
fcntl.F_FULLFSYNC, fcntl.fcntl, fcntl.ioctl, os.fsync = 51, control, ioctl, sync
fcntl.F_GETPATH = 50
os.process_cpu_count = os.cpu_count  # Linux's version needs sched_getaffinity
resource.setrlimit = setrlimit
setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
socket.socket.setsockopt, socket.socket.getsockopt = setsockopt, getsockopt
sys.addaudithook(audit)
sysconfig.get_config_vars()  # the name of its file has the platform in it
sys.modules["_scproxy"] = SimpleNamespace(_get_proxy_settings=dict, _get_proxies=dict)
sys.platform = "darwin"
